# Whether a further device would move a network interface to another PCI slot, and so change a name such as enp0s4.
{
  microvm,
  options,
  lib,
}:
# The definitions do not include the tap of network.nix, whose name does not depend on its slot.
lib.concatLists options.microvm.interfaces.definitions != [ ]
&& (microvm.hypervisor != "qemu" || import ./has-pci.nix { inherit microvm lib; })
