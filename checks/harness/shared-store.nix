# Makes a guest whose store is a 9p share boot in two minutes. Opening a file over 9p is slow under emulation.
{
  fileSystems."/nix/.ro-store".options = [ "cache=loose" ];
  # udev would reopen its rules for each of hundreds of devices.
  systemd.services.systemd-udev-trigger.serviceConfig.ExecStart = [
    ""
    "udevadm trigger --action=add -s block -s net -s virtio -s virtio-ports"
  ];
  systemd.services."serial-getty@".enable = false;
  systemd.oomd.enable = false;
  services.timesyncd.enable = false;
  services.logrotate.enable = false;
  console.enable = false;
  nix.enable = false;
  boot.initrd.kernelModules = [ "virtio_net" ];
  networking.firewall.enable = false;
}
