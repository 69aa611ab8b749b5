# The directories in which a guest's services keep state, as far as their NixOS modules declare them.
# The stand-in for nixpkgs in checks/offline declares only some of these options.
{ config, lib }:
let
  inherit (import ./paths.nix { inherit lib; }) normalize coveredBy withPrivate;

  services = lib.mapAttrs' (name: unit: lib.nameValuePair "${name}.service" unit.serviceConfig) (
    lib.filterAttrs (name: unit: unit.enable && !lib.hasPrefix "systemd-" name) config.systemd.services
  );
  directory = owner: path: { inherit owner path; };
  # The part before the first colon of `NAME:LINK`, or of a container's `SOURCE:TARGET`.
  sourceOf = text: lib.head (lib.splitString ":" text);

  # The directories that systemd creates below `base`. With `DynamicUser`, `link` is a symlink to `path`.
  managed =
    setting: base:
    lib.concatLists (
      lib.mapAttrsToList (
        owner: settings:
        let
          isDynamic = lib.elem (toString (settings.DynamicUser or false)) [
            "1"
            "on"
            "true"
            "yes"
          ];
        in
        map (word: {
          inherit owner;
          link = normalize "${base}/${sourceOf word}";
          path = normalize "${base}/${lib.optionalString isDynamic "private"}/${sourceOf word}";
        }) (lib.remove "" (lib.splitString " " (toString (settings.${setting} or ""))))
      ) services
    );
  # nginx always declares its directory, but keeps only keys for Encrypted Client Hello there. Their options differ
  # between releases, and the script that creates them names their paths.
  isUnused =
    { owner, path, ... }:
    owner == "nginx.service" && path == "/var/lib/nginx" && !lib.hasInfix path config.systemd.services.nginx.preStart or "";
  stateDirectories = lib.filter (found: !isUnused found) (managed "StateDirectory" "/var/lib");

  servicesOf = user: lib.attrNames (lib.filterAttrs (_: settings: settings.User or null == user) services);
  # A module's main service usually has the shortest name.
  ownerFor = user: lib.head (lib.sortOn lib.stringLength (servicesOf user) ++ [ "the user ${user}" ]);
  usersWithHome = lib.filter (user: user.createHome) (lib.attrValues config.users.users or { });
  serviceHomes = map (user: directory (ownerFor user.name) user.home) (
    lib.filter (user: user.uid != 0 && (user.isNormalUser -> servicesOf user.name != [ ])) usersWithHome
  );
  ownedDirectories = map ({ user, path, ... }: directory (ownerFor user) path) (
    lib.filter (
      { type, user, ... }: builtins.match "[dvqQ].*" type != null && builtins.match "-|0|root|" user == null
    ) (import ./tmpfiles.nix { inherit config lib; })
  );

  # Scripts create these, or units that come from a package, which evaluation cannot read.
  undeclared =
    let
      inherit (config) services virtualisation;
      inherit (services) mongodb postgresql;
      inherit (virtualisation) docker;
      inherit (config.virtualisation.containers) storage;
      ofContainer =
        name: container:
        map (volume: directory "the container ${name}" (sourceOf volume)) (
          lib.filter (volume: builtins.match "[^:]*|.*[:,]ro(,.*)?" volume == null) container.volumes
        );
    in
    lib.optional services.mongodb.enable or false (directory "mongodb.service" mongodb.dbpath // { inherit (mongodb) user; })
    ++ lib.optional postgresql.enable (
      directory "postgresql.service" postgresql.dataDir or "/var/lib/postgresql" // { user = "postgres"; }
    )
    ++ lib.optional services.tailscale.enable or false (directory "tailscaled.service" "/var/lib/tailscale")
    ++ lib.optional docker.enable (directory "docker.service" docker.daemon.settings.data-root or "/var/lib/docker")
    ++ lib.optional virtualisation.podman.enable or false (
      directory "Podman" storage.rootful.settings.storage.graphroot or storage.settings.storage.graphroot or "/var/lib/containers"
    )
    ++ lib.concatLists (lib.mapAttrsToList ofContainer virtualisation.oci-containers.containers or { });

  dynamic = lib.filter ({ link, path, ... }: link != path) (
    stateDirectories ++ managed "CacheDirectory" "/var/cache" ++ managed "LogsDirectory" "/var/log"
  );
  # The targets of the links are listed by themselves.
  ignored = lib.catAttrs "link" dynamic ++ (import ./expendable.nix).directories;
  isState = { path, ... }: builtins.match "/.+" (toString path) != null && !coveredBy ignored path;
  isDisposable = coveredBy (withPrivate config.blixard.vm.disposable);
in
{
  inherit dynamic usersWithHome;
  # Each is `{ owner, path }`, with a `user` if nothing else gives an existing directory to its service. A path may occur
  # more than once.
  state = map (found: found // { path = builtins.unsafeDiscardStringContext (normalize found.path); }) (
    lib.filter (found: isState found && !isDisposable found.path) (
      stateDirectories ++ undeclared ++ serviceHomes ++ ownedDirectories
    )
    ++ map (directory "blixard.vm.persistent") config.blixard.vm.persistent
  );
}
