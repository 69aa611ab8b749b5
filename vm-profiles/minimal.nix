# The smallest guest. It boots and logs to its console. The other profiles import it.
{ config, lib, ... }:
let
  cfg = config.blixard.profiles.minimal;
  persistent = lib.filter (volume: volume.kind != "ephemeral") config.blixard.vm.volumes;

  # NixOS records there which ids it has given to users and groups. The root file system of a guest is a tmpfs.
  idsDirectory = "/var/lib/nixos";
  holdsIds = path: lib.hasPrefix "${lib.removeSuffix "/" path}/" "${idsDirectory}/";
  # The directories of impermanence or preservation, whose options exist only if the guest imports them.
  directoriesOf =
    locations:
    lib.concatMap (location: map (entry: entry.directory or entry) location.directories or [ ]) (
      lib.filter (location: location.enable or true) (lib.attrValues locations)
    );
  ephemeral = lib.filter (volume: volume.kind == "ephemeral") config.blixard.vm.volumes;
  keptPaths =
    lib.subtractLists (lib.catAttrs "mountPoint" ephemeral) (
      lib.attrNames (lib.filterAttrs (_: mount: mount.fsType != "tmpfs") config.fileSystems)
    )
    ++ lib.catAttrs "where" (lib.filter (mount: mount.type or "" != "tmpfs") config.systemd.mounts)
    ++ directoriesOf config.environment.persistence or { }
    ++ lib.optionals (config.preservation.enable or false) (directoriesOf config.preservation.preserveAt or { });
  keepsIds = lib.any holdsIds (lib.catAttrs "mountPoint" persistent) || lib.any holdsIds keptPaths;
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

    # Guests are not used interactively, so leave out the manuals.
    documentation.enable = lib.mkDefault false;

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
