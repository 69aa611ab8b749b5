# Gives the guest of `bench dev` the same machine type on the installed node as on the private one. A long boot
# would hide the difference between the two.
{
  imports = [
    ../../patient.nix
    ../../../vm-profiles/lean.nix
  ];
  microvm.qemu = {
    machine = "q35";
    machineOpts.i8042 = "off";
  };
}
