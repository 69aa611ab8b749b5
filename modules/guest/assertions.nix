# Unsupported combinations of options. Each message names the option and the fix.
{ config, lib, ... }:
let
  cfg = config.blixard.vm;
  check = assertion: message: { inherit assertion message; };
  names = lib.attrNames cfg.credentials;
  isBelow =
    path:
    builtins.match "[A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*" path != null
    && !lib.hasSuffix ".cred" path;
  count = list: lib.length (lib.unique list) == lib.length list;

  images = map (import ./image.nix) cfg.volumes;
  hasKind = kind: lib.any (volume: volume.kind == kind) cfg.volumes;

  # Hosts reserve and limit resources by the spec, so the hypervisor must get the same values.
  agrees =
    option: actual: source: expected:
    check (actual == expected)
      "microvm.${option}: ${builtins.toJSON actual} differs from blixard.vm.${source}, which is ${builtins.toJSON expected}; remove microvm.${option}, and set blixard.vm.${source} instead.";
  # `lib.mkForce` on a list of microvm.nix drops the items that the guest module adds.
  keeps =
    option: key: expected:
    let
      dropped = lib.subtractLists (lib.catAttrs key config.microvm.${option}) expected;
    in
    check (dropped == [ ])
      "microvm.${option}: an override drops ${toString dropped} of blixard.vm.${option}; remove the override, and change blixard.vm.${option} instead.";
  isOverriddenCredential =
    name:
    if config.microvm.credentialFiles ? ${name} then
      toString config.microvm.credentialFiles.${name} != "/run/blixard-credentials/${name}"
    else
      cfg.hypervisor == "qemu" && !cfg.identity.enable && lib.stringLength name <= 28;
  overriddenCredentials = lib.filter isOverriddenCredential (names ++ cfg.secrets);
in
{
  warnings = map (
    key:
    "blixard.vm.labels.${builtins.toJSON key}: the prefix blixard/ is reserved, and a deployment may ignore this label; choose another key."
  ) (lib.filter (lib.hasPrefix "blixard/") (lib.attrNames cfg.labels));

  assertions = [
    (agrees "hypervisor" config.microvm.hypervisor "hypervisor" cfg.hypervisor)
    (agrees "mem" config.microvm.mem "memory" cfg.resources.memoryMib)
    (agrees "vcpu" config.microvm.vcpu "vcpus" cfg.resources.vcpus)
    (agrees "vsock.cid" config.microvm.vsock.cid "vsockCid" cfg.vsockCid)
    (keeps "interfaces" "id" (lib.catAttrs "id" cfg.interfaces))
    (keeps "volumes" "image" images)
    (check (hasKind "rbd" -> cfg.hypervisor == "qemu" && !hasKind "local" && cfg.placement.onPartition != "keep")
      "blixard.vm.volumes: a VM with an RBD volume needs QEMU, and must be able to fail over; give it no local volume, and do not set placement.onPartition."
    )
    (check (cfg.identity.enable && !cfg.identity.comesLast -> lib.any ({ image, ... }: image == ".identity.tar") config.microvm.volumes)
      "microvm.volumes: an override drops the identity disk; remove the override, or set blixard.vm.identity.enable = false."
    )
    (keeps "shares" "tag" (lib.catAttrs "tag" cfg.shares))
    (keeps "devices" "path" cfg.devices)
    (check (overriddenCredentials == [ ])
      "microvm.credentialFiles: an override replaces ${toString overriddenCredentials} of blixard.vm.credentials or blixard.vm.secrets; remove the override, and change those options instead."
    )
    (check (cfg.schedule != null -> cfg.kind == "task")
      "blixard.vm.schedule: only a task can have a schedule; set `blixard.vm.task = true`."
    )
    (check (cfg.kind == "task" -> cfg.health.checks == [ ])
      "blixard.vm.health.checks: a task cannot have health checks; remove the checks, or `blixard.vm.task`."
    )
    (check (cfg.kind == "task" -> cfg.health.units == [ ])
      "blixard.vm.health.units: a task cannot have health checks; remove the units, or `blixard.vm.task`."
    )
    (check (lib.all ({ kind, ... }: kind != "macvtap") cfg.interfaces)
      "blixard.vm.interfaces: the guest module does not support macvtap; to put the VM on the host's LAN, remove the interface and set blixard.vm.network.mode = \"lan\"."
    )
    (check (count (map ({ id, ... }: id) cfg.interfaces))
      "blixard.vm.interfaces: two interfaces have the same `id`; it names the interface on the host, so each needs its own."
    )
    (check (count (
      map ({ name, ... }: name) cfg.volumes
    )) "blixard.vm.volumes: two volumes have the same `name`; give each its own.")
    (check
      (
        cfg.volumes == [ ]
        || cfg.placement.onPartition != "keep"
        || lib.all ({ kind, ... }: kind != "shared") cfg.volumes
      )
      "blixard.vm.placement.onPartition: a VM that keeps running during a partition must not write to a shared volume; use \"stop\"."
    )
    (check
      (
        cfg.placement.onPartition == "replace"
        ->
          cfg.kind != "task"
          && lib.all ({ kind, ... }: kind == "ephemeral") cfg.volumes
          && lib.all ({ kind, ... }: kind == "user") cfg.interfaces
      )
      "blixard.vm.placement.onPartition: \"replace\" may run the VM twice, so it is refused for tasks, for local and shared volumes, and for interfaces with a MAC address on a network; use \"auto\"."
    )
    (check (cfg.hypervisor != "qemu" || cfg.resources.memoryMib != 2048)
      "blixard.vm.memory: QEMU hangs with exactly 2048 MiB (microvm-nix/microvm.nix issue 171); set blixard.vm.memory = \"2GiB\", which gives it 2047 MiB."
    )
    (check
      (
        cfg.devices == [ ]
        || lib.elem cfg.hypervisor [
          "qemu"
          "cloud-hypervisor"
        ]
      )
      "blixard.vm.devices: ${cfg.hypervisor} does not support PCI passthrough; set blixard.vm.hypervisor = \"qemu\"."
    )
    (check (cfg.credentials == { } || cfg.identity.enable || cfg.hypervisor == "qemu")
      "blixard.vm.credentials: ${cfg.hypervisor} cannot pass secrets to its guest; set blixard.vm.hypervisor = \"qemu\", or blixard.vm.identity.enable = true under cloud-hypervisor or firecracker."
    )
    (check (cfg.identity.enable || lib.all (name: cfg.hypervisor == "qemu" && lib.stringLength name <= 28) cfg.secrets)
      "blixard.vm.secrets: without the identity disk, only QEMU can pass secrets, with names of at most 28 characters; set blixard.vm.identity.enable = true."
    )
    (check (cfg.hostKey -> cfg.identity.enable)
      "blixard.vm.hostKey: the key is on the identity disk; set blixard.vm.identity.enable = true."
    )
    (check (lib.all isBelow (lib.attrValues cfg.credentials)) "blixard.vm.credentials: a secret is a path relative to the tenant's credentials directory on the host, such as \"web/key\"; it must not be absolute, contain `..` or end in `.cred`.")
    (check (cfg.identity.enable || lib.all (name: lib.stringLength name <= 28) names)
      "blixard.vm.credentials: QEMU accepts names of at most 28 characters; shorten ${
        toString (lib.filter (name: lib.stringLength name > 28) names)
      }, or set blixard.vm.identity.enable = true."
    )
  ];
}
