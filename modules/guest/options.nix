# The options `blixard.vm`: the keys of a spec, and the additional settings of a NixOS guest.
{ config, lib, ... }:
let
  inherit (lib) mkOption types;
  schema = import ./schema.nix { inherit lib; };
  units = import ../units.nix { inherit lib; };

  # microvm.nix needs the memory and the volume sizes as numbers. Other strings reach the spec unchanged.
  inMebibytes = name: option: option // { apply = units.toMebibytes name; };

  # A list of the spec whose items have additional or fewer options in a guest.
  item =
    key: changed:
    mkOption {
      type = types.listOf (
        types.submodule {
          options = removeAttrs (schema.itemOptions key // changed) [
            "multiQueue"
            "socket"
          ];
        }
      );
      default = [ ];
      inherit (schema.root.properties.${key}) description;
    };
  # A label of at most 11 characters, which every file system supports. "nix-store" is the label of the guest's store.
  labelOf =
    name:
    if lib.stringLength name <= 11 && name != "nix-store" then
      name
    else
      lib.substring 0 11 (builtins.hashString "sha256" name);
  # See adopted.nix.
  following =
    name: option:
    option
    // {
      default = lib.getAttrFromPath (lib.splitString "." name) config.microvm;
      defaultText = lib.literalExpression "config.microvm.${name}";
    };
  mountPoint = mkOption {
    type = types.path;
    description = "Mount point in the guest.";
  };
in
{
  options.blixard.vm =
    # These keys are derived from the runner, so they are not options.
    removeAttrs schema.options [
      "schema"
      "notify"
      "canShutdown"
      # host-key.nix and migration.nix declare these options with other defaults.
      "hostKey"
      "liveMigration"
      # agent.nix, identity.nix and network.nix declare the options from which these keys are derived.
      "agent"
      "identity"
      "network"
    ]
    // {
      resources = schema.options.resources // {
        memoryMib = inMebibytes "blixard.vm.resources.memoryMib" schema.options.resources.memoryMib;
      };
      hypervisor = following "hypervisor" schema.options.hypervisor;
      vsockCid = following "vsock.cid" schema.options.vsockCid;
      generatedSecrets = schema.options.generatedSecrets // {
        example.session-key = { };
        description = "Secrets that the first deployment creates, with 32 random hexadecimal digits. Each name is added to `secrets`.";
      };
      interfaces = item "interfaces" { };
      volumes = mkOption {
        inherit (schema.root.properties.volumes) description;
        default = [ ];
        type = types.listOf (
          types.submodule (
            { config, ... }:
            {
              options = schema.itemOptions "volumes" // {
                inherit mountPoint;
                sizeMib = inMebibytes "blixard.vm.volumes: sizeMib of ${config.name}" (schema.itemOptions "volumes").sizeMib;
              };
              config.image = lib.mkDefault "${config.name}.img";
              config.fsType = lib.mkDefault "ext4";
              # Blixard does not format shared volumes, so it does not know their label. A rename keeps the label.
              config.label = lib.mkIf (config.kind != "shared") (
                lib.mkDefault (labelOf (if config.renamedFrom == null then config.name else config.renamedFrom))
              );
            }
          )
        );
      };
      shares = item "shares" { inherit mountPoint; };
      # default.nix sets a different default than the spec has.
      kvm = schema.options.kvm // {
        defaultText = lib.literalMD "required, unless `microvm.cpu` is set";
      };

      memory = mkOption {
        type = units.size types.ints.positive;
        inherit (following "mem" { }) default defaultText;
        apply =
          value:
          let
            size = units.toMebibytes "blixard.vm.memory" value;
          in
          lib.throwIf (size < 16) "blixard.vm.memory: ${toString value} means ${toString size} MiB, and the minimum is 16; write a unit, as in \"${toString size}GiB\"." size;
        description = "Memory of the guest in MiB. Short for `resources.memoryMib`. QEMU hangs with exactly 2 GiB, so it gets 2047 MiB instead.";
      };
      vcpus = mkOption {
        type = types.ints.positive;
        inherit (following "vcpu" { }) default defaultText;
        description = "Number of vCPUs. Short for `resources.vcpus`.";
      };
      task = mkOption {
        type = types.bool;
        default = false;
        description = "Whether the VM runs to completion instead of being restarted. Short for `kind = \"task\"`.";
      };

      mountPoints = mkOption {
        type = types.attrsOf types.str;
        internal = true;
        description = "The mount point of each volume, which the builder adds to the spec.";
      };
      spec = mkOption {
        type = types.attrsOf types.anything;
        readOnly = true;
        description = "The spec that results from these options.";
      };
      runner = mkOption {
        type = types.package;
        readOnly = true;
        description = "The runner with its spec: the value of `microvms.<name>` in a flake.";
      };
    };
}
