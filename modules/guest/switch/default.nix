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

  bootParts = import ./boot-parts.nix { inherit config extendModules lib pkgs; };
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
    gaps = import ./list-gaps.nix { inherit config lib pkgs; };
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
