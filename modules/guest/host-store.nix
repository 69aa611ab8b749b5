# `blixard.vm.shareHostStore`: the host's Nix store in place of a store image.
{ config, lib, ... }:
let
  cfg = config.blixard.vm;
in
{
  options.blixard.vm.shareHostStore = lib.mkOption {
    type = lib.types.bool;
    default = false;
    description = "Whether the guest mounts its host's `/nix/store` read-only, instead of booting from its own store image. A generation then takes only the space of its changed packages, but the guest can read every path in the host's store, including those of other tenants.";
  };

  config = lib.mkIf cfg.shareHostStore {
    # microvm.nix builds no image for a guest with this share.
    blixard.vm.shares = [
      {
        tag = "ro-store";
        source = "/nix/store";
        mountPoint = "/nix/.ro-store";
        protocol = "virtiofs";
      }
    ];
    assertions = [
      {
        assertion = cfg.hypervisor != "firecracker" && cfg.hypervisor != "kvmtool";
        message = "blixard.vm.shareHostStore: ${cfg.hypervisor} has no virtiofs; use \"qemu\" or \"cloud-hypervisor\", or remove the option.";
      }
      {
        assertion = lib.count (share: share.source == "/nix/store") config.microvm.shares <= 1;
        message = "blixard.vm.shareHostStore: the guest already has a share of /nix/store; remove one of the two.";
      }
    ];
  };
}
