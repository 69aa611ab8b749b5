# The state that a restart of this configuration would erase, and the part of it that a volume at /var can keep.
{
  config,
  lib,
  options,
}:
let
  cfg = config.blixard.vm;
  inherit (import ./layout.nix) stateMount idsDirectory;
  inherit (import ./paths.nix { inherit lib; }) normalize covers coveredBy outermost;
  inherit (import ./storage.nix { inherit config lib; }) locate storageOf mountPoints;
  directories = import ./directories.nix { inherit config lib; };

  lost = lib.filter ({ path, ... }: storageOf path == "memory") directories.state;
  # A module's main service usually has the shortest name.
  summarize =
    found:
    map (path: {
      inherit path;
      owner = lib.head (lib.sortOn lib.stringLength (lib.catAttrs "owner" (lib.filter (other: other.path == path) found)));
    }) (outermost (lib.naturalSort (lib.catAttrs "path" found)));

  # The source of a container's bind mount can be a file.
  files = map ({ path, ... }: normalize path) (
    lib.filter ({ type, ... }: builtins.match "[CFfpw].*" type != null) (import ./tmpfiles.nix { inherit config lib; })
  );
  canBind =
    { path, isBound, ... }:
    # The guest's own bind mount would not show a later mount below its source.
    !isBound
    && builtins.match "/[^%*]+" path != null
    && !lib.elem path files
    && !coveredBy [ "/dev" "/nix" "/proc" "/run" "/sys" ] path
    # The scripted initrd cannot create the source, and a mount after the initrd could hide others.
    && (import ../has-systemd-initrd.nix options || !lib.any (covers path) mountPoints);

  stateStorage = locate stateMount;
  hasRoomForVolume = stateStorage.mountPoint == "/" && stateStorage.path == stateMount;
  # A tmpfs or an ephemeral volume that the guest mounts itself stays in effect.
  canKeep =
    path:
    let
      location = locate path;
    in
    location.storage == "memory"
    && location.mountPoint == "/"
    && (
      if covers stateMount location.path then
        hasRoomForVolume
      else
        canBind location && (hasRoomForVolume || stateStorage.storage == "persistent")
    );
  keepable = lib.filter ({ path, ... }: canKeep path) lost;
  targetOf = { path, ... }: builtins.unsafeDiscardStringContext (locate path).path;
  outside = lib.filter (found: !covers stateMount (targetOf found)) keepable;

  keepsIds = storageOf idsDirectory == "persistent";
  # The stand-in for nixpkgs has no users.
  withChangingOwners = lib.optionals (options ? users.users && !keepsIds) (
    lib.subtractLists cfg.volumesWithFixedOwners (
      lib.catAttrs "name" (lib.filter (volume: volume.kind != "ephemeral") cfg.volumes)
    )
  );
in
{
  inherit keepsIds withChangingOwners;
  # Each is `{ owner, path }`.
  lost = summarize lost;
  keepable = summarize keepable;
  needsVolume = hasRoomForVolume && (keepable != [ ] || withChangingOwners != [ ] && canKeep idsDirectory);
  binds = outermost (map targetOf outside);
  # The user of each bound directory that would otherwise belong to root.
  users = lib.listToAttrs (map (found: lib.nameValuePair (targetOf found) found.user) (lib.filter (found: found ? user) outside));
  usesRbd = lib.any (volume: volume.kind == "rbd") cfg.volumes;
}
