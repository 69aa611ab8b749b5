# The parts of a guest that only a boot can change. A change of one restarts the guest, and `blixard plan` prints its name.
{
  config,
  extendModules,
  lib,
  pkgs,
}:
let
  cfg = config.blixard.vm;
  inherit (config) microvm;
  inherit (config.system.build) toplevel;
  withoutNull = lib.filterAttrs (_: value: value != null);
  enabled = lib.filterAttrs (_: value: value.enable or true);

  # The runner without the guest's system.
  blank = lib.mkOverride 0;
  machine =
    (extendModules {
      modules = lib.singleton {
        _module.args.pkgs = blank pkgs;
        blixard.vm.detectedState = blank cfg.detectedState;
        microvm = {
          kernelParams = blank [ ];
          initrdPath = blank "/initrd";
          storeDisk = blank "/store";
          systemSymlink = blank false;
          # These can name the system, and Blixard runs none of them.
          binScripts = blank { };
        };
      };
    }).config.microvm.declaredRunner;

  # The unit's text would also have the environment of all services.
  service =
    name:
    lib.mapNullable (lib.getAttrs [
      "enable"
      "environment"
      "serviceConfig"
      "unitConfig"
    ]) (config.systemd.services.${name} or null);

  # NixOS sets the password of a mutable user only when it creates the account.
  passwordKeys = [
    "password"
    "hashedPassword"
    "hashedPasswordFile"
    "initialPassword"
    "initialHashedPassword"
  ];
  passwords = lib.filterAttrs (_: keys: keys != { }) (
    lib.mapAttrs (_: user: withoutNull (lib.getAttrs passwordKeys user)) (enabled config.users.users)
  );
  # NixOS never changes an account's ID. Those that it has reserved are left out, so that a switch can add their services.
  chosenIds =
    key: reserved: accounts:
    lib.filterAttrs (name: id: id != null && id != reserved.${name} or null) (
      lib.mapAttrs (_: account: account.${key}) (enabled accounts)
    );

  # A file of the flake counts with its content, because its path may change with every commit.
  fingerprint =
    file:
    let
      isBuilt = lib.any (context: context ? outputs) (lib.attrValues (builtins.getContext (toString file)));
      isInStore = builtins.isPath file || lib.hasPrefix builtins.storeDir (toString file);
    in
    if isInStore && !isBuilt then builtins.hashFile "sha256" file else toString file;
  # A service reads a secret when it starts. Only sops-nix can be told which units to restart.
  withoutUnits = lib.filterAttrs (_: secret: secret.restartUnits or [ ] ++ secret.reloadUnits or [ ] == [ ]);
  encryptedSecrets = {
    agenix = lib.mapAttrs (_: secret: fingerprint secret.file) (enabled config.age.secrets or { });
    sops = lib.mapAttrs (_: secret: [ (fingerprint secret.sopsFile) secret.key ]) (withoutUnits config.sops.secrets or { });
    templates = lib.mapAttrs (_: template: template.file) (withoutUnits config.sops.templates or { });
  };

  # These types leave an existing file alone unless they have a `+`, and a rule with `!` applies only at a boot.
  appliesOnce = type: lib.hasInfix "!" type || builtins.match "[LCfpcb][^+]*" type != null;
  typeOf = rule: lib.head (builtins.match "[[:space:]]*([^[:space:]]*).*" rule);
  tmpfilesRules = {
    lines = lib.filter (rule: appliesOnce (typeOf rule)) (
      lib.concatMap (lib.splitString "\n") config.systemd.tmpfiles.rules
    );
    settings = lib.concatMap (
      paths:
      lib.concatLists (
        lib.mapAttrsToList (
          path: types: map (rule: { ${path} = rule; }) (lib.filter (rule: appliesOnce rule.type) (lib.attrValues types))
        ) paths
      )
    ) (lib.attrValues config.systemd.tmpfiles.settings);
  };

  # switch-to-configuration restarts no socket.
  sockets = lib.mapAttrs (name: _: config.systemd.units."${name}.socket".text) (enabled config.systemd.sockets);
in
{
  kernel = [
    microvm.kernel
    config.system.modulesTree
  ];
  initrd = microvm.initrdPath;
  kernel-command-line = lib.filter (word: builtins.match "(init|regInfo)=.*" word == null) microvm.kernelParams;
  hypervisor = machine;
  list-of-file-systems = config.environment.etc.fstab.text;
  systemd-package = config.systemd.package;
  guest-agent = service "blixard-guest";
  network-setup = service "blixard-network";
  # A switch would restart the agent for it.
  locale-or-global-environment = config.systemd.globalEnvironment;
  set-of-switch-inhibitors = config.system.switch.inhibitors or { };
  list-of-passwords = lib.optionalAttrs config.users.mutableUsers passwords;
  list-of-user-and-group-ids = [
    (chosenIds "uid" config.ids.uids config.users.users)
    (chosenIds "gid" config.ids.gids config.users.groups)
  ];
  list-of-encrypted-secrets = encryptedSecrets;
  list-of-sockets = sockets;
  list-of-one-time-tmpfiles-rules = tmpfilesRules;
  # A removed setting would keep its value.
  list-of-sysctl-names = lib.attrNames (withoutNull config.boot.kernel.sysctl);
  post-boot-script = config.boot.postBootCommands;
}
# Only a boot compares it with the version of the data.
// lib.optionalAttrs (config.systemd.services ? blixard-state-version) { state-version = config.system.stateVersion; }
# No new path can reach these stores.
// lib.optionalAttrs (microvm.writableStoreOverlay != null) { store-below-the-writable-overlay = toplevel; }
// lib.optionalAttrs (microvm.storeOnDisk && !cfg.drives.haveRoom) { only-store-image = toplevel; }
