# Adapts VMs to one private machine, for `nix run .#dev` and `mkTest`. The result is the argument `adapter` of
# crates/blixard-nix/src/evaluate.nix. The daemon gets this file as text, so it must import nothing.
{
  # Whether the guests must boot without KVM.
  emulates,
  # For `run`: the node's directory that the guest gets at /work.
  sandbox ? null,
  # The account of the VMs; see node.nix.
  account ? {
    user = "vm";
    group = "root";
  },
}:
let
  optional = condition: value: if condition then [ value ] else [ ];
  when = condition: keys: if condition then keys else { };

  # Guests of plain microvm.nix lack the option.
  onQemu =
    { lib, options, ... }:
    {
      config = {
        microvm.hypervisor = lib.mkForce "qemu";
      }
      // when (options ? blixard.vm) { blixard.vm.hypervisor = lib.mkForce "qemu"; };
    };

  emulation =
    {
      config,
      lib,
      options,
      pkgs,
      ...
    }:
    let
      inherit (pkgs.stdenv.hostPlatform) isx86_64;
    in
    {
      microvm = {
        cpu = lib.mkForce "max";
        # The machine type `microvm` has no timer that works without KVM.
        qemu.machine = lib.mkIf isx86_64 (lib.mkForce "q35");
        # microvm.nix adds its own keyboard controller, through which its older revisions stop a guest.
        qemu.machineOpts = lib.mkForce (if isx86_64 then { i8042 = "off"; } else { gic-version = "max"; });
        # A test machine may have nested KVM.
        qemu.extraArgs = lib.splitString " " "-accel kvm -accel tcg,tb-size=256";
        # With `cpu`, the default also emulates all other architectures.
        qemu.package = lib.mkDefault pkgs.qemu_kvm;
      }
      # The store of a test machine may lack `O_DIRECT`.
      // when (options.microvm ? storeDiskDirect) { storeDiskDirect = lib.mkForce false; };
      boot.kernelParams = [
        "systemd.default_timeout_start_sec=600"
        "systemd.default_device_timeout_sec=600"
      ];
      # NixOS allows two minutes, which include `initdb`.
      systemd.services = lib.mkIf config.services.postgresql.enable {
        postgresql.serviceConfig.TimeoutSec = lib.mkForce 1800;
      };
    };

  # QEMU serves 9p as the user and without capabilities, so the new files of every guest account are the user's.
  work =
    { lib, ... }:
    {
      microvm.shares = lib.singleton {
        tag = "work";
        source = sandbox;
        mountPoint = "/work";
        proto = "9p";
        securityModel = "none";
      };
      # With a writable share, the guest module would ask the user for this.
      system.stateVersion = lib.mkOverride 1450 lib.trivial.release;
    };

  refusals =
    spec:
    let
      has = key: kind: builtins.any (item: item.kind or null == kind) spec.${key} or [ ];
    in
    optional (spec.devices or [ ] != [ ]) "a PCI device"
    # Its IDs are shared with the guests of an installed node.
    ++ optional (spec.hypervisor or "qemu" == "qemu" && spec.vsockCid or null != null) "a vsock device under QEMU"
    ++ optional (has "volumes" "rbd") "a volume on Ceph"
    ++ optional (has "volumes" "shared") "a volume of the kind `shared`"
    ++ optional (
      spec.network.mode or null == "lan" || spec.network.lans or { } != { } || has "interfaces" "macvtap"
    ) "a LAN";

  local = domain: if builtins.match "(.*[.])?localhost" domain == null then "${domain}.localhost" else domain;
  localPort =
    port:
    # Every request comes from this machine.
    removeAttrs port [
      "allowClients"
      "allowClientsOn"
    ]
    // builtins.mapAttrs (_: map local) (
      builtins.intersectAttrs {
        domains = null;
        redirectFrom = null;
      } port
    );

  localSpec =
    spec:
    removeAttrs spec [
      "backup"
      "placement"
      "schedule"
    ]
    // {
      # The flake's policy is not applied, so its repositories are neither used nor searched for earlier data.
      autoBackup = false;
      update = removeAttrs spec.update or { } [ "promote" ] // when (spec ? replicas) { minHealthyMs = 0; };
      interfaces = map (interface: removeAttrs interface [ "bridge" ]) spec.interfaces or [ ];
      ports = builtins.mapAttrs (_: localPort) spec.ports or { };
      # No restore can bring older data here.
      generatedSecrets = builtins.mapAttrs (_: _: { replaceable = true; }) spec.generatedSecrets or { };
    }
    # A runner that starts as root changes its user itself.
    // when (account != null && spec.account.user or null != "root") { inherit account; }
    # Without its schedule, a task would run at once.
    // when (spec.schedule or null != null) { autostart = false; };

  emulatedSpec =
    spec:
    spec
    // when (spec.kvm or "required" == "required") { kvm = "preferred"; }
    // when (spec.kind or "service" == "service") {
      health = spec.health or { } // {
        deadlineMs = "30min";
      };
    }
    // {
      # QEMU keeps translated code.
      resources = spec.resources // {
        overheadMib = 1280;
      };
    };

  # Its services may need the flake's other VMs, so it is ready once it has booted.
  sandboxSpec =
    spec:
    if spec.kind or "service" != "service" then
      throw "`run` needs a guest that stays up, and this is a task; start `nix run .#dev`, and use `nix run .#dev -- task run VM`, or `vm start VM` if it has a schedule"
    else if spec.agent or null == null then
      throw "`run` needs the guest agent; build the VM with `blixard.lib.mkMicrovms`, and leave `blixard.vm.agent.enable` on"
    else
      removeAttrs spec [
        "autostart"
        "ports"
        "renamedFrom"
        "replicas"
        "update"
      ]
      // {
        # Its node is new, and has no secret.
        generatedSecrets = builtins.listToAttrs (
          map (name: {
            inherit name;
            value.replaceable = true;
          }) spec.secrets or [ ]
        );
        health = removeAttrs spec.health or { } [ "checks" ] // {
          units = [ "multi-user.target" ];
          activeForMs = 0;
        };
      };

  apply = spec: changes: builtins.foldl' (value: change: change value) spec changes;
in
{
  modules = optional (emulates || sandbox != null) onQemu ++ optional emulates emulation ++ optional (sandbox != null) work;
  spec =
    spec:
    if refusals spec == [ ] then
      apply spec ([ localSpec ] ++ optional emulates emulatedSpec ++ optional (sandbox != null) sandboxSpec)
    else
      throw "it uses ${builtins.concatStringsSep " and " (refusals spec)}, which a private node cannot provide; select the other VMs with `nix run .#dev -- --only VM`, or with `only` in mkTest";
}
