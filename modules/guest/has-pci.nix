# Whether a QEMU guest's devices are on PCI: the rule of `requirePci` in microvm.nix's QEMU runner.
{ microvm, lib }:
microvm.graphics.enable
|| !lib.hasPrefix "microvm" microvm.qemu.machine
|| microvm.shares != [ ]
|| lib.any ({ bus, ... }: bus == "pci") microvm.devices
