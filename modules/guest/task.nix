# Reports a task's result through the hypervisor's exit status, which is all that the host sees. A guest that powers off
# has succeeded. A guest that reboots or panics has failed.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.blixard.vm;
  isTask = cfg.kind == "task";
  reportsResult = cfg.hypervisor == "qemu" && pkgs.stdenv.hostPlatform.isx86_64;
  # Other QEMU machine types have their reset register at 0xcf9, so their guests write to a dedicated port.
  port = if config.microvm.qemu.machine == "microvm" then "0xcf9" else "0xf4";
in
{
  assertions = [
    {
      assertion = isTask -> reportsResult;
      message = "blixard.vm.task: ${cfg.hypervisor} on ${pkgs.stdenv.hostPlatform.system} cannot report the result of a guest, so a failed task would count as succeeded; use QEMU on x86_64-linux.";
    }
  ];

  # A write to this device makes QEMU exit with an odd status. With `reboot=pci` (the last `reboot=` wins), the kernel
  # writes to it when it reboots. It needs no driver; NixOS kernels have none for pvpanic.
  boot.kernelParams = lib.mkIf (isTask && reportsResult) [ "reboot=pci" ];
  microvm.qemu.extraArgs = lib.mkIf (isTask && reportsResult) [
    "-device"
    "isa-debug-exit,iobase=${port},iosize=1"
  ];
}
