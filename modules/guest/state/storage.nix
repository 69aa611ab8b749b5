# Returns where the files at a path end up: "persistent", "ephemeral" (on such a volume) or "memory".
{ config, lib }:
let
  inherit (import ./paths.nix { inherit lib; }) normalize covers;

  ephemeral = map (volume: normalize volume.mountPoint) (
    lib.filter (volume: volume.kind == "ephemeral") config.blixard.vm.volumes
  );
  mount =
    path: type: source: options:
    if lib.elem "bind" options || lib.elem "rbind" options then
      { inherit path source; }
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
    }) location.directories or [ ];
  links = lib.filter ({ type, argument, ... }: lib.hasPrefix "L" type && lib.hasPrefix "/" argument) (
    import ./tmpfiles.nix { inherit config lib; }
  );

  # Each has its own `storage`, or leads to a `source`. The deepest comes first.
  entries = lib.sortOn (entry: -lib.stringLength (normalize entry.path)) (
    lib.mapAttrsToList (_: fileSystem: mount fileSystem.mountPoint fileSystem.fsType fileSystem.device fileSystem.options) config.fileSystems
    ++ map (unit: mount unit.where unit.type unit.what (lib.splitString "," unit.options)) config.systemd.mounts
    ++ lib.concatLists (lib.mapAttrsToList preserved locations)
    ++ map (link: {
      inherit (link) path;
      source = link.argument;
    }) links
  );

  # An entry is followed only once, so a directory that is bound to itself ends the search.
  resolve =
    candidates: path:
    let
      index = lib.lists.findFirstIndex (entry: covers entry.path path) null candidates;
      entry = lib.elemAt candidates index;
      rest = lib.removePrefix (normalize entry.path) (normalize path);
      others = lib.take index candidates ++ lib.drop (index + 1) candidates;
    in
    if index == null then "memory" else entry.storage or (resolve others "${entry.source}/${rest}");
in
resolve entries
