# A disposable Nix builder, with a writable store on an ephemeral volume.
{ config, lib, ... }:
let
  cfg = config.blixard.profiles.builder;
  # The default is on the root file system, a tmpfs of half the guest's memory.
  buildDirectory = "${config.microvm.writableStoreOverlay}/build";
in
{
  imports = [ ./minimal.nix ];

  options.blixard.profiles.builder = {
    sizeMib = lib.mkOption {
      type = (import ../modules/units.nix { inherit lib; }).size lib.types.ints.positive;
      default = 20480;
      description = "The size of the volume.";
    };
    authorizedKeys = lib.mkOption {
      type = lib.types.listOf lib.types.str;
      default = [ ];
      description = "SSH public keys that may log in as the user `builder`.";
    };
    hostKey = lib.mkOption {
      type = lib.types.nullOr lib.types.str;
      default = null;
      example = "builder/ssh_host_ed25519_key";
      description = ''
        The guest's private SSH host key (Ed25519), as the name of a secret on the host, like the values of `blixard.vm.credentials`. If null,
        the guest uses the key that `blixard vm host-key` shows.
      '';
    };
  };

  config = {
    assertions = [
      {
        assertion = cfg.authorizedKeys != [ ];
        message = "blixard.profiles.builder.authorizedKeys: the builder needs at least one SSH key; add one.";
      }
    ];
    warnings =
      lib.optional (cfg.hostKey == null && !config.blixard.vm.hostKey)
        "Neither blixard.profiles.builder.hostKey nor blixard.vm.hostKey is set: ${config.networking.hostName} gets a new SSH host key at each start, which clients refuse.";
    blixard.vm = {
      credentials = lib.mkIf (cfg.hostKey != null) { ssh-host-key = cfg.hostKey; };
      memory = lib.mkDefault 4096;
      vcpus = lib.mkDefault 4;
      volumes = [
        {
          name = "store";
          # Build results can be rebuilt.
          kind = "ephemeral";
          inherit (cfg) sizeMib;
          mountPoint = config.microvm.writableStoreOverlay;
        }
      ];
    };
    microvm.writableStoreOverlay = "/nix/.rw-store";
    nix.settings.trusted-users = [ "builder" ];
    nix.settings.build-dir = lib.mkDefault buildDirectory;
    systemd.tmpfiles.settings."10-blixard-builder".${buildDirectory}.d.mode = "0755";
    services.openssh.enable = true;
    services.openssh.hostKeys = lib.mkIf (cfg.hostKey != null) [
      {
        type = "ed25519";
        # systemd puts the credentials that it receives from the hypervisor here.
        path = "/run/credentials/@system/ssh-host-key";
      }
    ];
    users.users.builder = {
      isNormalUser = true;
      openssh.authorizedKeys.keys = cfg.authorizedKeys;
    };
  };
}
