# `update.strategy = "switch"`: the guest's program and drive for it, and the hashes of what only a boot can change.
# See docs/design/switching.md.
{
  config,
  extendModules,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.blixard.vm;
  inherit (config) microvm;
  inherit (config.system.build) toplevel;
  inherit (builtins) unsafeDiscardStringContext;
  check = assertion: message: { inherit assertion message; };
  hasDrive = microvm.storeOnDisk && microvm.writableStoreOverlay == null && cfg.drives.haveRoom;

  program = pkgs.writeShellScriptBin "blixard-switch" ''
    PATH=${lib.makeBinPath [ pkgs.coreutils pkgs.gnugrep pkgs.util-linux config.systemd.package ]}
    ${builtins.readFile ./blixard-switch.sh}
  '';
  # The drive of a runner that is started without Blixard.
  emptyDrive = pkgs.runCommand "empty-drive" { } "truncate --size=64K $out";

  # The runner without the guest's system.
  blank = lib.mkOverride 0;
  machine =
    (extendModules {
      modules = lib.singleton {
        _module.args.pkgs = blank pkgs;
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

  unit = name: config.systemd.units."${name}.service".text or "";
  # `blixard plan` prints these names.
  bootParts = {
    kernel = [
      microvm.kernel
      config.system.modulesTree
    ];
    initrd = microvm.initrdPath;
    kernel-command-line = lib.filter (one: builtins.match "(init|regInfo)=.*" one == null) microvm.kernelParams;
    hypervisor = machine;
    list-of-file-systems = config.environment.etc.fstab.text;
    systemd-package = config.systemd.package;
    guest-agent = unit "blixard-guest";
    network-setup = unit "blixard-network";
    set-of-switch-inhibitors = config.system.switch.inhibitors or { };
  }
  # No new path can reach these stores.
  // lib.optionalAttrs (microvm.writableStoreOverlay != null) { store-below-the-writable-overlay = toplevel; }
  // lib.optionalAttrs (microvm.storeOnDisk && !cfg.drives.haveRoom) { only-store-image = toplevel; };
  label =
    name: part:
    lib.nameValuePair "blixard/boot.${name}" (lib.substring 0 16 (builtins.hashString "sha256" (builtins.toJSON part)));

  image = file: root: {
    file = "${file}";
    root = unsafeDiscardStringContext "${root}";
  };
in
lib.mkIf (cfg.update.strategy == "switch") {
  assertions = [
    (check (cfg.kind == "service") "blixard.vm.update.strategy: a task is not updated while it runs; use \"restart\".")
    (check cfg.agent.enable "blixard.vm.update.strategy: \"switch\" needs the guest agent; set blixard.vm.agent.enable = true.")
    (check config.system.switch.enable "blixard.vm.update.strategy: \"switch\" needs switch-to-configuration; set system.switch.enable = true.")
  ];

  # microvm.nix turns it off with `mkDefault`.
  system.switch.enable = lib.mkOverride 900 true;
  system.build.blixardSwitch = {
    labels = lib.mapAttrs' label bootParts;
    manifest = pkgs.writeText "switch.json" (
      builtins.toJSON {
        system = unsafeDiscardStringContext "${toplevel}";
        images = lib.optionals microvm.storeOnDisk (
          map (lower: image lower lower.root) config.system.build.lowerStoreImages ++ [ (image microvm.storeDisk toplevel) ]
        );
      }
    );
  };
  systemd.services.blixard-guest.path = [ program ];

  boot.kernelModules = lib.mkIf hasDrive [
    "loop"
    "overlay"
  ];
  blixard.vm.drives.files = lib.mkIf hasDrive { switch = ".switch"; };
  microvm.preStart = lib.mkIf hasDrive ''
    ${lib.getExe' pkgs.coreutils "ln"} -sfT "''${BLIXARD_SWITCH_DRIVE-${emptyDrive}}" .switch
  '';
}
