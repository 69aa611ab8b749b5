# Gives the guest of `bench dev` the same machine type on the installed node as on the private one.
{
  imports = [ ../../patient.nix ];
  microvm.qemu = {
    machine = "q35";
    machineOpts.i8042 = "off";
  };
}
