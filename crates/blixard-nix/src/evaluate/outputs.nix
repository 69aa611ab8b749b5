# Returns the outputs of a flake whose source is in the store.
#
# `nix eval path:/nix/store/…` cannot do this job: a path reference has no `dirtyRev` or `submodules`, and Nix would try
# to fetch a missing input itself. The lock file format and the attributes of an input are described in the Nix manual,
# under `nix flake`. The scenario `real_flakes` compares the result with that of Nix.
{
  # The flake itself, with the keys of a `locked` entry of a lock file.
  self,
  # The store path of the source if its NAR hash does not determine that path, else null.
  otherPath,
  # The NAR hash of a lock file in the store that replaces flake.lock, or null.
  lockHash,
  # The NAR hash of an unrelated store path over which a copy of the source is mounted, or null.
  standIn,
  # The Rust side looks for these three prefixes in the messages of Nix.
  usesTrace,
  missingInputUrl,
  substitutersTrace,
}:
let
  optional = condition: attributes: if condition then attributes else { };
  below = parent: child: if child == "" then parent else "${parent}/${child}";

  # fetchTarball returns a valid store path without reading or copying it. For any other path it fails with this URL in
  # the message, and `tryEval` cannot catch that error.
  fromStore =
    narHash:
    builtins.fetchTarball {
      url = missingInputUrl + builtins.hashString "sha256" narHash;
      sha256 = narHash;
    };

  # Seconds since 1970 as YYYYMMDDhhmmss, in UTC.
  date =
    seconds:
    let
      remainder = a: b: a - a / b * b;
      isLeap = year: remainder year 4 == 0 && (remainder year 100 != 0 || remainder year 400 == 0);
      monthLength =
        year: month:
        if month == 2 then
          (if isLeap year then 29 else 28)
        else
          30 + remainder (month + month / 8) 2;
      findYear =
        year: days:
        let
          length = if isLeap year then 366 else 365;
        in
        if days < length then findMonth year 1 days else findYear (year + 1) (days - length);
      findMonth =
        year: month: days:
        if days < monthLength year month then
          toString year + twoDigits month + twoDigits (days + 1)
        else
          findMonth year (month + 1) (days - monthLength year month);
      twoDigits = number: builtins.substring 1 2 (toString (100 + number));
    in
    findYear 1970 (seconds / 86400)
    + twoDigits (remainder (seconds / 3600) 24)
    + twoDigits (remainder (seconds / 60) 60)
    + twoDigits (remainder seconds 60);

  sourceInfoOf =
    locked: outPath:
    {
      inherit outPath;
    }
    // builtins.intersectAttrs {
      narHash = null;
      rev = null;
      revCount = null;
      dirtyRev = null;
      lastModified = null;
    } locked
    // optional (locked.type == "git") { submodules = locked.submodules or false; }
    // optional (locked ? rev) { shortRev = builtins.substring 0 7 locked.rev; }
    // optional (locked ? dirtyRev) { dirtyShortRev = builtins.substring 0 7 locked.dirtyRev + "-dirty"; }
    // optional (locked ? lastModified) { lastModifiedDate = date locked.lastModified; };

  ownTree =
    if standIn != null then
      fromStore standIn
    else if otherPath == null then
      fromStore self.narHash
    else
      (builtins.fetchTree {
        type = "path";
        path = otherPath;
        inherit (self) narHash;
      }).outPath;
  ownDirectory = below ownTree self.dir;

  # The cache learns from these traces which attributes of `self` a VM uses. The stand-in reveals a use of `outPath`.
  traced = name: if standIn == null || name == "outPath" then value: value else builtins.trace (usesTrace + name);

  lockFile = if lockHash == null then "${ownDirectory}/flake.lock" else fromStore lockHash;
  lock =
    if builtins.pathExists lockFile then
      builtins.fromJSON (builtins.readFile lockFile)
    else
      {
        root = "root";
        nodes.root = { };
      };

  # An edge of the lock file is the key of a node, or, for `follows`, a list of input names that starts at the root.
  keyOf =
    edge:
    if builtins.isString edge then
      edge
    else
      builtins.foldl' (key: name: keyOf lock.nodes.${key}.inputs.${name}) lock.root edge;

  # Nix 2.28.4 changed `sourceInfo` of relative inputs, and `outPath` of inputs that are not flakes.
  isOldNix = builtins.compareVersions builtins.nixVersion "2.28.4" < 0;

  # The `sourceInfo` and the `outPath` of each node.
  locations = builtins.mapAttrs (
    key: node:
    let
      locked = node.info or { } // node.locked;
      parent = locations.${keyOf node.parent};
      directory = below parent.outPath locked.path;
      tree =
        if locked ? narHash then
          fromStore locked.narHash
        else
          abort "the input `${key}` has no narHash in flake.lock; add it with `nix flake update --option lazy-locks false`";
    in
    if key == lock.root then
      {
        sourceInfo = builtins.mapAttrs traced (sourceInfoOf self ownTree);
        outPath = ownDirectory;
      }
    else if node ? parent then
      {
        sourceInfo = parent.sourceInfo // optional isOldNix { outPath = directory; };
        outPath = below directory (locked.dir or "");
      }
    else
      {
        sourceInfo = sourceInfoOf locked tree;
        outPath = below tree (locked.dir or "");
      }
  ) lock.nodes;

  # The value that a flake receives for each node.
  values = builtins.mapAttrs (
    key: node:
    let
      location = locations.${key};
      inputs = builtins.mapAttrs (_: edge: values.${keyOf edge}) (node.inputs or { });
      outputs = (import "${location.outPath}/flake.nix").outputs (inputs // { self = values.${key}; });
    in
    if node.flake or true then
      outputs
      // location.sourceInfo
      // location
      // {
        inherit inputs outputs;
        _type = "flake";
      }
    else
      location.sourceInfo // optional (!isOldNix) location
  ) lock.nodes;

  nixConfig = (import "${ownDirectory}/flake.nix").nixConfig or { };
  substituters = toString [
    (nixConfig.substituters or [ ])
    (nixConfig.extra-substituters or [ ])
  ];
  report = if builtins.match " *" substituters == null then builtins.trace (substitutersTrace + substituters) else x: x;
in
report values.${lock.root}.outputs
