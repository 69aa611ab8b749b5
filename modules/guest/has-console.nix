# Whether the host sees the most urgent messages of the guest's kernel.
{ config }:
(config.microvm.hypervisor == "qemu" -> config.microvm.qemu.serialConsole or true)
&& config.boot.consoleLogLevel or 4 > 0
