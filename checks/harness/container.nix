# Makes a NixOS machine bootable as a container on a test cluster's bridge. `system.build.containerInit` is its PID 1.
{
  config,
  lib,
  options,
  pkgs,
  ...
}:
let
  inherit (config.system.build) toplevel;
  isTestMachine = options.virtualisation ? additionalPaths;

  # The machine sees the harness's whole store, but only these paths and their closures are valid on it.
  closure = pkgs.closureInfo { rootPaths = [ toplevel ] ++ config.harness.storePaths; };
in
{
  imports = [ ./nix.nix ];

  options.harness.storePaths = lib.mkOption {
    type = lib.types.listOf lib.types.path;
    default = [ ];
    description = "Paths that are in the machine's store in addition to its system.";
  };

  config = lib.mkMerge [
    {
      boot.isContainer = true;
      # Unlike a NixOS container, the machine has its own store, Nix daemon and resolver.
      environment.variables.NIX_REMOTE = lib.mkForce "";
      networking.useHostResolvConf = false;
      services.openssh.startWhenNeeded = false;
      # The bridge has no DHCP server.
      networking.useDHCP = lib.mkForce false;

      system.build.containerInit = pkgs.writeShellScript "container-init" ''
        set -o errexit
        PATH=${toplevel}/sw/bin
        if [[ ! -e /nix/var/nix/db ]]; then
          nix-store --option build-users-group "" --load-db <${closure}/registration
          ln -s ${closure} /nix/var/nix/gcroots/harness
        fi
        # The name of the first VLAN's interface in a NixOS test.
        ip link set host0 name eth1
        # udev would set this mode.
        chmod 666 /dev/net/tun
        exec ${toplevel}/init
      '';
    }
    # A user with a session runs `nix run .#dev`.
    (lib.mkIf (lib.any (user: user.linger == true) (lib.attrValues config.users.users)) {
      # Debian's PAM module has this path compiled in.
      systemd.tmpfiles.rules = [ "L /usr/sbin/unix_chkpwd - - - - /run/wrappers/bin/unix_chkpwd" ];
      # The test host hides parts of these, and a user namespace may mount only what is fully visible.
      boot.postBootCommands = ''
        mount --mkdir -t proc proc /run/whole/proc
        mount --mkdir -t sysfs sysfs /run/whole/sys
      '';
    })
    # A machine of a NixOS test expects QEMU's disks, consoles and guest agent.
    (lib.optionalAttrs isTestMachine {
      harness.storePaths = config.virtualisation.additionalPaths;
      virtualisation.fileSystems = lib.mkForce { };
      fileSystems = lib.mkOverride 0 { };
      swapDevices = lib.mkOverride 0 [ ];
      virtualisation.qemu.guestAgent.enable = false;
      testing.backdoor = false;
      # This would register the paths that the kernel's command line names.
      systemd.services.register-nix-paths.enable = false;
    })
  ];
}
