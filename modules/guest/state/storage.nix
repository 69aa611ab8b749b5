# Follows a path through the guest's mounts and links.
{ config, lib }:
let
  inherit (import ./paths.nix { inherit lib; }) normalize covers;

  ephemeral = map (volume: normalize volume.mountPoint) (
    lib.filter (volume: volume.kind == "ephemeral") config.blixard.vm.volumes
  );
  mount =
    path: type: source: options:
    if lib.elem "bind" options || lib.elem "rbind" options then
      {
        inherit path source;
        isBind = true;
      }
    else
      {
        inherit path;
        storage =
          if type == "tmpfs" || type == "ramfs" then
            "memory"
          else if lib.elem (normalize path) ephemeral then
            "ephemeral"
          else
            "persistent";
      };

  # The options of impermanence and preservation exist only if the guest imports them.
  locations = lib.filterAttrs (_: location: location.enable or true) (
    config.environment.persistence or { }
    // lib.optionalAttrs (config.preservation.enable or false) config.preservation.preserveAt or { }
  );
  preserved =
    name: location:
    map (entry: rec {
      path = entry.directory or entry;
      source = "${location.persistentStoragePath or name}/${path}";
      isBind = true;
    }) location.directories or [ ];
  links = lib.filter ({ type, argument, ... }: lib.hasPrefix "L" type && lib.hasPrefix "/" argument) (
    import ./tmpfiles.nix { inherit config lib; }
  );

  # microvm.nix cannot list the file systems of a guest that has everything in its initrd.
  hasStore = config.microvm.storeOnDisk || lib.any (share: share.source == "/nix/store") config.microvm.shares;
  fileSystems = lib.optionalAttrs hasStore config.fileSystems;

  # Each has its own `storage`, or leads to a `source`. The deepest comes first.
  entries = lib.sortOn (entry: -lib.stringLength (normalize entry.path)) (
    lib.mapAttrsToList (
      name: fileSystem: mount fileSystem.mountPoint or name fileSystem.fsType fileSystem.device fileSystem.options or [ ]
    ) fileSystems
    ++ map (unit: mount unit.where unit.type or "" unit.what (lib.splitString "," unit.options or "")) config.systemd.mounts
    ++ lib.concatLists (lib.mapAttrsToList preserved locations)
    ++ map (link: {
      inherit (link) path;
      source = link.argument;
    }) links
  );

  # An entry is followed only once, so a directory that is bound to itself ends the search.
  resolve =
    candidates: isBound: path:
    let
      index = lib.lists.findFirstIndex (entry: covers entry.path path) null candidates;
      entry = lib.elemAt candidates index;
      rest = lib.removePrefix (normalize entry.path) (normalize path);
      others = lib.take index candidates ++ lib.drop (index + 1) candidates;
    in
    if index != null && entry ? source then
      resolve others (isBound || entry.isBind or false) "${entry.source}/${rest}"
    else
      {
        inherit isBound;
        path = normalize path;
        mountPoint = if index == null then "/" else normalize entry.path;
        storage = if index == null then "memory" else entry.storage;
      };
in
rec {
  # Returns the final `path`, the `mountPoint` and `storage` of its file system, and whether a bind mount leads there.
  locate = resolve entries false;
  # Returns "persistent", "ephemeral" (on such a volume) or "memory".
  storageOf = path: (locate path).storage;
  mountPoints = lib.catAttrs "path" (lib.filter (entry: entry ? storage || entry ? isBind) entries);
}
