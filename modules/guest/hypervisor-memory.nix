# The most memory that the hypervisor gives a guest, in MiB. crates/blixard-nix/src/evaluate.nix has the same formula.
{ microvm, lib }:
let
  hotplug = microvm.hotplugMem or 0;
in
# microvm.nix also uses `hotplugMem` as the boot memory of cloud-hypervisor.
hotplug
+ (if microvm.hypervisor == "cloud-hypervisor" then lib.max microvm.mem hotplug else microvm.mem)
