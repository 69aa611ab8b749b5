# Installs the SSH host key from the identity disk before activation, which is when sops-nix and agenix need it.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.blixard.vm;
  busybox = "${pkgs.busybox}/bin/busybox";
  # A key on a volume is kept, because clients and encrypted files already depend on it. A runner that is started
  # without Blixard has no credential.
  install = pkgs.writeText "blixard-ssh-host-key" ''
    from=/run/credentials/@initrd/blixard.ssh_host_key
    to=/sysroot/etc/ssh/ssh_host_ed25519_key
    if [ -e $from ] && [ ! -e $to ] && [ ! -L $to ]; then
      ${busybox} mkdir -p /sysroot/etc/ssh
      ${busybox} install -m 600 $from $to
    fi
  '';
in
{
  config = lib.mkIf (cfg.hostKey && cfg.identity.enable) {
    boot.initrd.systemd = {
      storePaths = [ "${install}" ];
      services.blixard-ssh-host-key = {
        description = "Install the SSH host key from Blixard";
        wantedBy = [ "initrd.target" ];
        before = [
          "initrd.target"
          "initrd-nixos-activation.service"
        ];
        after = [
          "blixard-identity.service"
          "initrd-fs.target"
          "sysroot.mount"
          "sysroot-etc.mount"
        ];
        serviceConfig = {
          Type = "oneshot";
          RemainAfterExit = true;
          ExecStart = "${busybox} sh -e ${install}";
        };
      };
    };
  };
}
