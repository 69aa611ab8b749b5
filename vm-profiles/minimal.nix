# The smallest guest. It boots and logs to its console. The other profiles import it.
{ config, lib, ... }:
let
  cfg = config.blixard.profiles.minimal;
  persistent = lib.filter (volume: volume.kind != "ephemeral") config.blixard.vm.volumes;

  # NixOS records there which ids it has given to users and groups. The root file system of a guest is a tmpfs.
  idsDirectory = "/var/lib/nixos";
  holdsIds =
    { mountPoint, ... }: lib.hasPrefix "${lib.removeSuffix "/" mountPoint}/" "${idsDirectory}/";
  keepsIds =
    lib.any holdsIds (persistent ++ config.blixard.vm.shares) || config.fileSystems ? ${idsDirectory};
  atRisk = lib.subtractLists cfg.volumesWithFixedOwners (lib.catAttrs "name" persistent);
in
{
  options.blixard.profiles.minimal.volumesWithFixedOwners = lib.mkOption {
    type = lib.types.listOf lib.types.str;
    default = [ ];
    example = [ "data" ];
    description = ''
      Names of volumes whose files all belong to users and groups with a fixed `uid` and `gid`. Any other persistent volume causes a warning,
      unless the guest keeps `/var/lib/nixos`.
    '';
  };

  config = {
    warnings =
      lib.optional (atRisk != [ ] && !keepsIds)
        "blixard.vm.volumes: ${config.networking.hostName} does not keep ${idsDirectory}, so adding a user can change the owners of the files on ${lib.concatStringsSep ", " atRisk}. Mount a volume at ${idsDirectory}, or give the owners a fixed uid and gid and list the volume in blixard.profiles.minimal.volumesWithFixedOwners.";

    # Weaker than `mkDefault`, which the profiles that import this one use.
    blixard.vm.memory = lib.mkOverride 1100 512;

    # Guests are not used interactively, so leave out the manuals.
    documentation.enable = lib.mkDefault false;
    # Only a guest without state can follow nixpkgs. For any other, NixOS warns until the user sets the option.
    system.stateVersion = lib.mkIf (persistent == [ ]) (lib.mkDefault lib.trivial.release);

    # Configure every Ethernet interface with DHCP.
    networking.useNetworkd = lib.mkDefault true;
    systemd.network.networks."20-wired" = {
      matchConfig.Type = "ether";
      # Excludes virtual interfaces, such as the veth pairs of Docker and Podman.
      matchConfig.Kind = lib.mkDefault "!*";
      networkConfig.DHCP = lib.mkDefault "yes";
    };
  };
}
