# Returns the guest's free memory to its host, through the free page reporting of the balloon device.
{
  config,
  lib,
  options,
  ...
}:
let
  cfg = config.blixard.vm;
  inherit (config) microvm;
  isSupported = cfg.hypervisor == "qemu" || cfg.hypervisor == "cloud-hypervisor";
  isPinned = microvm.devices != [ ] || microvm.hugepageMem;
  # A guest can have only one balloon, and a network card in these arguments would move too.
  hasOwnDevice = lib.any (
    argument: builtins.match ".*balloon.*|--?(net|netdev|nic)" argument != null
  ) microvm.${cfg.hypervisor}.extraArgs;
in
{
  options.blixard.vm.returnMemory = lib.mkOption {
    type = lib.types.bool;
    default = isSupported && !isPinned && !hasOwnDevice && !import ./renames-interface.nix { inherit microvm options lib; };
    defaultText = lib.literalMD "true for qemu and cloud-hypervisor, unless the guest has a PCI device or huge pages, or the balloon would move a network interface to another PCI slot";
    description = "Whether the guest returns the memory that it frees to its host. This sets `microvm.balloon`. The guest's page cache does not count as free.";
  };

  config = lib.mkIf cfg.returnMemory {
    assertions = [
      {
        assertion = isSupported;
        message = "blixard.vm.returnMemory: it is not supported under ${cfg.hypervisor}; remove the option, or use qemu or cloud-hypervisor.";
      }
    ];
    # Weaker than a user's `mkDefault`.
    microvm.balloon = lib.mkOverride 1100 true;
  };
}
