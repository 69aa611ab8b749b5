# The guest that the emulated machine runs under KVM.
{ lib, ... }:
{
  imports = [ ../boot/nginx.nix ];
  # For programs/qemu-system-x86_64.sh.
  boot.kernelParams = [ "harness.kvm" ];
  # Each character on the console costs a millisecond.
  boot.consoleLogLevel = lib.mkForce 1;
  # Its own limit is 90 seconds. Without these drivers, the guest has no disk.
  boot.initrd.systemd.services.systemd-modules-load.serviceConfig.TimeoutSec = 600;
  blixard.vm = {
    kvm = "required";
    health.deadlineMs = 1200000;
    # The default check queries the guest's systemd every 2 s, which is too much for the machine's one processor.
    health.checks = [
      {
        kind = "tcp";
        port = 80;
      }
    ];
    stopTimeoutMs = 300000;
    network.vhost = true;
    ports.http = {
      port = 80;
      publish = 8080;
    };
    volumesWithFixedOwners = [ "data" ];
    volumes = [
      {
        name = "data";
        sizeMib = 16;
        mountPoint = "/data";
      }
    ];
  };
}
