# Gives a host access to volumes in Ceph. See docs/manual/ceph.md.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.blixard;
in
{
  options.services.blixard.ceph = {
    enable = lib.mkEnableOption "volumes of the kind `rbd`. `settings.host.ceph` names the pool and the key";
    package = lib.mkPackageOption pkgs "ceph-client" { };
    qemuPackage = lib.mkPackageOption pkgs "qemu_full" {
      extraDescription = "Its `qemu-storage-daemon` and `qemu-img` must support RBD. Guests keep their own QEMU.";
    };
  };

  config = lib.mkIf (cfg.enable && cfg.ceph.enable) {
    assertions = [
      {
        assertion = lib.elem "host" cfg.roles;
        message = "services.blixard.ceph.enable: only a host uses Ceph; add the role `host`, or remove the option.";
      }
    ];
    services.blixard.settings.host.ceph.pool = lib.mkDefault "blixard";
    systemd.services.blixardd.path = lib.mkBefore [
      cfg.ceph.package
      cfg.ceph.qemuPackage
    ];
    # Guests flush their disks while the host shuts down.
    systemd.services.blixard-drain.after = [ "ceph.target" ];
  };
}
