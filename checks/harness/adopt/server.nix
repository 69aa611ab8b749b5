# A host of microvm.nix with one guest. Its stages follow docs/manual/plain-microvm-nix.md: 0 is the start, 1 installs Blixard,
# 2 prepares the host, and 3 imports the guest module. In 4, the identity disk precedes the interface, as under Firecracker.
{ nixpkgs, blixard, ... }:
stage:
let
  inherit (nixpkgs) lib;
  share = tag: source: mountPoint: {
    inherit tag source mountPoint;
    proto = "virtiofs";
  };
  wiki =
    { pkgs, ... }:
    {
      imports = [ ../shared-store.nix ] ++ lib.optionals (stage >= 3) [
        blixard.nixosModules.guest
        ../../patient.nix
        {
          blixard.vm = {
            drives.isSupported = lib.mkIf (stage == 4) false;
            stateShares = [ "pages" ];
            disposable = [ "/srv/slot" ];
            backup.to = "local";
            network.mode = "cluster";
            ports.http = {
              port = 80;
              domains = [ "wiki.example.test" ];
            };
          };
        }
      ];
      microvm = {
        mem = 640;
        # The host has no KVM.
        cpu = "qemu64,+rdrand";
        qemu.machine = "q35";
        qemu.machineOpts = {
          accel = "tcg";
          i8042 = "off";
        };
        # A container cannot raise its limit of open files.
        virtiofsd.package = pkgs.writeShellScriptBin "virtiofsd" ''exec ${lib.getExe pkgs.virtiofsd} "''${@/#1048576/0}"'';
        shares = [
          # In an emulated guest, programs that run from virtiofs crash.
          (share "store" "/nix/store" "/nix/.ro-store" // { proto = "9p"; })
          (share "pages" "/tank/wiki" "/srv/pages")
        ];
        volumes = lib.singleton {
          image = "/tank/images/wiki.img";
          mountPoint = "/srv/disk";
          size = 64;
        };
        interfaces = lib.singleton {
          type = "tap";
          id = "vm-wiki";
          mac = "02:00:00:00:00:01";
        };
      };
      systemd.network.networks.lan = {
        matchConfig.MACAddress = "02:00:00:00:00:01";
        address = [ "10.83.0.2/24" ];
      };
      networking.useDHCP = false;
      # Each boot adds a line with what must not change.
      systemd.services.wiki = {
        wantedBy = [ "multi-user.target" ];
        script = ''
          until address=$(grep -l 02:00:00:00:00:01 /sys/class/net/en*/address); do sleep 10; done
          link=$(dirname "$address")
          echo "$link $(</etc/machine-id)" | tee -a /srv/pages/boots >>/srv/disk/boots
          readlink -f "$link/device" >/srv/slot
          sync
          exec ${pkgs.busybox}/bin/busybox httpd -f -h /srv
        '';
      };
      system.stateVersion = lib.trivial.release;
    };
  unit = if stage >= 2 then "blixard-vm@wiki.target" else "microvm@wiki.service";
in
lib.nixosSystem {
  system = "x86_64-linux";
  modules = [
    ../switch/machine.nix
    blixard.inputs.microvm.nixosModules.host
    (
      { pkgs, ... }:
      {
        microvm.host.enable = stage < 2;
        microvm.vms.wiki.config = wiki;
        hardware.ksm.enable = false;
        environment.systemPackages = [ pkgs.btrfs-progs ];
        # The steps create the file system first.
        systemd.targets.microvms.wantedBy = lib.mkForce [ ];
        systemd.services.wiki-route = {
          wantedBy = [ unit ];
          after = [ unit ];
          partOf = [ unit ];
          path = [ pkgs.iproute2 ];
          serviceConfig.RemainAfterExit = true;
          script = "until ip address replace 10.83.0.1/24 dev vm-wiki; do sleep 1; done";
        };
      }
    )
  ]
  ++ lib.optionals (stage >= 1) [
    blixard.nixosModules.blixard
    ../../../templates/default/blixard.nix
    { services.blixard.ingress.enable = true; }
  ]
  ++ lib.optional (stage >= 2) {
    services.blixard.settings.host.image_directories = [ "/tank/images" ];
    services.blixard.settings.host.shared_directories."/tank/wiki".writable = true;
  };
}
