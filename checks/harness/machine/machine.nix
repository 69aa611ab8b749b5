# A node with its own kernel, udev, DHCP client, Docker and clock. It has a root shell on its emulator's port 7000.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  # The shell works even if DHCP does not.
  shellAddress = "10.0.2.99";
  forward = address: port: {
    host = {
      address = "127.0.0.1";
      inherit port;
    };
    guest = { inherit address port; };
  };
in
{
  imports = [ ../nix.nix ];
  networking.hostName = "metal";
  # As on an ordinary NixOS machine; microvm.nix would choose networkd.
  networking.useNetworkd = false;
  boot.kernelModules = [ "kvm-amd" ];
  # On a busy machine, udev would need minutes to reach the network card.
  boot.initrd.kernelModules = [ "virtio_net" ];
  virtualisation.docker.enable = true;
  services.timesyncd.enable = false;
  # The wrong clock would start it, and the harness lacks its program.
  services.fstrim.enable = false;
  system.stateVersion = lib.trivial.release;

  microvm = {
    mem = 3000;
    # With two, the kernel panicked after the reboot.
    vcpu = 1;
    # QEMU emulates AMD's virtualization on any processor.
    cpu = "qemu64,+rdrand,+svm,+npt";
    qemu.machine = "q35";
    qemu.machineOpts = {
      accel = "tcg";
      # microvm.nix adds its own keyboard controller.
      i8042 = "off";
    };
    writableStoreOverlay = "/nix/.rw-store";
    volumes = [
      {
        image = "root.img";
        mountPoint = "/";
        size = 8192;
      }
    ];
    interfaces = [
      {
        type = "user";
        id = "lan";
        mac = "02:00:00:00:77:01";
      }
    ];
    forwardPorts = [
      (forward shellAddress 7000)
      (forward "10.0.2.15" 8080)
    ];
  };

  # On a real machine, udev finishes long before a guest starts. Here it would take half the processor for 15 minutes.
  systemd.services.devices-ready = {
    wantedBy = [ "multi-user.target" ];
    after = [ "systemd-udev-trigger.service" ];
    before = [
      "blixardd.service"
      "docker.service"
    ];
    serviceConfig = {
      Type = "oneshot";
      RemainAfterExit = true;
      ExecStart = "${lib.getExe' config.systemd.package "udevadm"} settle --timeout=900";
    };
  };

  # Docker waits only 15 s for containerd, so it needs most of the processor while it starts.
  systemd.services.docker.serviceConfig.Slice = "docker.slice";
  systemd.slices.docker.sliceConfig.CPUWeight = 1000;

  # Debian's dhcpcd changes the owner of its socket.
  systemd.services.dhcpcd.serviceConfig.SystemCallFilter = lib.mkForce [ ];

  networking.usePredictableInterfaceNames = false;
  networking.interfaces.eth0 = {
    useDHCP = true;
    ipv4.addresses = [
      {
        address = shellAddress;
        prefixLength = 24;
      }
    ];
  };
  networking.firewall.allowedTCPPorts = [ 7000 ];
  systemd.services.shell = {
    wantedBy = [ "multi-user.target" ];
    path = [ "/run/current-system/sw" ];
    environment.HOME = "/root";
    serviceConfig.ExecStart = "${lib.getExe' pkgs.socat "socat"} TCP-LISTEN:7000,fork,reuseaddr EXEC:bash";
  };
  systemd.services.blixard-lease.serviceConfig.TimeoutStartSec = lib.mkForce "60s";
}
