# Replicas share one closure, so their host names and machine IDs must come from the identity disk.
{
  config,
  lib,
  options,
  ...
}:
let
  cfg = config.blixard.vm;
  hasReplicas = cfg.replicas != null;
  check = assertion: message: { inherit assertion message; };
  ofReplicas = assertion: message: check (hasReplicas -> assertion) "blixard.vm.replicas: ${message}";
  # Stronger than the `mkDefault` of `mkMicrovms` and default.nix, and weaker than the user's own value.
  unset = value: lib.mkIf hasReplicas (lib.mkOverride 900 value);
  surgeObstacles = lib.attrNames (
    lib.filterAttrs (_: applies: applies) {
      "a task" = cfg.kind == "task";
      "persistent volumes" = lib.any ({ kind, ... }: kind != "ephemeral") cfg.volumes;
      "PCI devices" = cfg.devices != [ ];
      "taps in blixard.vm.interfaces" = lib.any ({ kind, ... }: kind != "user") cfg.interfaces;
      "the network mode \"lan\"" = cfg.network.mode == "lan";
      "blixard.vm.vsockCid" = cfg.vsockCid != null;
    }
  );
in
{
  networking.hostName = unset "";
  microvm = lib.optionalAttrs (options.microvm ? machineId) { machineId = unset null; };

  assertions = [
    (ofReplicas (cfg.kind == "service") "a task cannot have replicas; remove them, or `blixard.vm.task`.")
    (ofReplicas cfg.identity.enable "each replica gets its host name and machine ID from the identity disk; set blixard.vm.identity.enable = true.")
    (ofReplicas (
      config.networking.hostName == "" && config.microvm.machineId or null == null
    ) "each replica gets its own host name and machine ID; remove networking.hostName and microvm.machineId.")
    (ofReplicas (lib.all ({ kind, ... }: kind == "user") cfg.interfaces)
      "the replicas would share the MAC addresses in blixard.vm.interfaces; use blixard.vm.network.mode instead."
    )
    (ofReplicas (cfg.vsockCid == null) "the replicas would share blixard.vm.vsockCid; remove it.")
    (ofReplicas (lib.all ({ kind, ... }: kind != "shared") cfg.volumes)
      "the replicas would write to the same shared volume; use a local volume, of which each gets its own."
    )
    (check (cfg.update.strategy == "surge" -> surgeObstacles == [ ])
      "blixard.vm.update.strategy: \"surge\" runs two instances at once, so it is refused for ${lib.concatStringsSep " and for " surgeObstacles}; use \"restart\"."
    )
    (check (cfg.update.canary <= (if hasReplicas then cfg.replicas else 0))
      "blixard.vm.update.canary: there are more canaries than replicas; lower it, or raise blixard.vm.replicas."
    )
    (check (cfg.update.maxParallel != 1 -> hasReplicas)
      "blixard.vm.update.maxParallel: this applies only to replicas; remove it, or set blixard.vm.replicas."
    )
    (check (cfg.update.promote == "manual" -> cfg.update.canary > 0)
      "blixard.vm.update.promote: there is no canary to promote; set blixard.vm.update.canary."
    )
  ];
}
