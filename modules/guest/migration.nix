# Lets a host start QEMU so that it waits for a guest that moves there live (docs/manual/moves.md), or on overlays.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.blixard.vm;
  isSupported = cfg.hypervisor == "qemu" && config.microvm.socket != null;
  overlays = import ./overlays.nix { inherit config lib; };

  withHostArguments = (import ./from-microvm.nix).argumentsScript pkgs ''${overlays}echo " ''${BLIXARD_QEMU_ARGS-}"'';
in
{
  options = {
    blixard.vm.liveMigration = lib.mkOption {
      type = lib.types.bool;
      default = isSupported && cfg.kind == "service";
      defaultText = lib.literalMD "true for a service under qemu, unless `microvm.socket` is null";
      description = "Whether the runner can receive its guest from another host, which `blixard vm move` needs to move the VM without a restart.";
    };
    # Unlike a definition, `apply` can extend the user's own script.
    microvm.extraArgsScript = lib.mkOption {
      apply = script: if cfg.liveMigration || overlays != "" then withHostArguments script else script;
    };
  };

  config.assertions = [
    {
      assertion = cfg.liveMigration -> isSupported;
      message = "blixard.vm.liveMigration: only QEMU with a control socket can move a running guest; remove the option, or set blixard.vm.hypervisor = \"qemu\" and leave microvm.socket unset.";
    }
  ];
}
