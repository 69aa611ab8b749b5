# Reports a task's result to its host, in two ways.
#
# QEMU on x86_64 exits with an error when its guest reboots or panics, and with 0 when it powers off. Under any
# hypervisor, `blixard-task-exit` prints a status on the console, and the host's `blixard-lease` exits with it.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.blixard.vm;
  isTask = cfg.kind == "task";
  isQemu = cfg.hypervisor == "qemu";
  hasExitDevice = isQemu && pkgs.stdenv.hostPlatform.isx86_64;
  # Other QEMU machine types have their reset register at 0xcf9, so their guests write to a dedicated port.
  isMicrovm = config.microvm.qemu.machine == "microvm";
  port = if isMicrovm then "0xcf9" else "0xf4";
  writeExitDevice =
    if isMicrovm then
      "echo b > /proc/sysrq-trigger"
    else
      "printf x | ${lib.getExe' pkgs.coreutils "dd"} of=/dev/port bs=1 seek=244 conv=notrunc";

  # The kernel prints a message of level 0 at once and in one piece, while the journal may drop or split it.
  # crates/blixard-lease/src/shim/console/guest_reports.rs parses these messages.
  report = text: ''echo "<0>blixard: task ${text}" > /dev/kmsg'';
  # The other hypervisors exit only when their guest reboots.
  shutdown = if isQemu || cfg.hypervisor == "cloud-hypervisor" then "poweroff" else "reboot";

  exitScript = pkgs.writeShellScriptBin "blixard-task-exit" ''
    if [[ $# != 1 || ! $1 =~ ^(0|[1-9][0-9]{0,2})$ ]] || (($1 > 255)); then
      echo "usage: blixard-task-exit STATUS (0 to 255)" >&2
      exit 2
    fi
    ${lib.getExe' pkgs.coreutils "sync"}
    ${lib.optionalString cfg.reportExitStatus (report "exited with status $1.")}
    ${lib.optionalString hasExitDevice ''
      if (($1 != 0)); then
        ${writeExitDevice}
        exit 1
      fi
    ''}
    exec ${lib.getExe' pkgs.systemd "systemctl"} ${shutdown} --no-block
  '';
in
{
  options.blixard.vm.reportExitStatus = lib.mkOption {
    type = lib.types.bool;
    default = false;
    description = "Whether the task ends by running `blixard-task-exit STATUS`, which works under every hypervisor. A task that ends in another way has then failed. The profile `worker` sets this.";
  };

  config = {
    assertions = [
      {
        assertion = isTask -> hasExitDevice || cfg.reportExitStatus;
        message = "blixard.vm.task: ${cfg.hypervisor} on ${pkgs.stdenv.hostPlatform.system} cannot report the result of a guest, so a failed task would count as succeeded; set blixard.vm.reportExitStatus = true and end the task with `blixard-task-exit STATUS`, or use QEMU on x86_64-linux.";
      }
      {
        assertion = cfg.timeoutMs != null -> isTask;
        message = "blixard.vm.timeoutMs: only a task can have a timeout; set `blixard.vm.task = true`.";
      }
      {
        assertion = cfg.arguments != null -> isTask && cfg.identity.enable;
        message = "blixard.vm.arguments: only a task with an identity disk can receive arguments; set `blixard.vm.task = true` and `blixard.vm.identity.enable = true`.";
      }
      {
        assertion = cfg.reportExitStatus -> isTask;
        message = "blixard.vm.reportExitStatus: only a task has an exit status; set `blixard.vm.task = true`.";
      }
      {
        assertion = cfg.reportExitStatus -> import ./has-console.nix { inherit config; };
        message = "blixard.vm.reportExitStatus: the status is a kernel message on the console; leave microvm.qemu.serialConsole on, and boot.consoleLogLevel above 0.";
      }
    ];

    system.build.blixardTaskExit = exitScript;
    environment.systemPackages = lib.mkIf cfg.reportExitStatus [ exitScript ];

    # cloud-hypervisor restarts a guest that reboots or panics. The host kills it when it sees a second boot ID.
    systemd.services = lib.mkIf (cfg.reportExitStatus && !isQemu) {
      blixard-task-started = {
        description = "Report the start of the task to Blixard";
        wantedBy = [ "sysinit.target" ];
        unitConfig = {
          DefaultDependencies = false;
          Before = "sysinit.target";
        };
        serviceConfig = {
          Type = "oneshot";
          RemainAfterExit = true;
          ExecStart = pkgs.writeShellScript "blixard-task-started" (
            report "started in boot $(</proc/sys/kernel/random/boot_id)"
          );
        };
      };
    };

    # A host that does not read the status would count every run as succeeded.
    microvm.preStart = lib.mkIf (cfg.reportExitStatus && !hasExitDevice) ''
      if [ -n "''${BLIXARD_VM-}" ] && [ -z "''${BLIXARD_READS_EXIT_STATUS-}" ]; then
        echo "this host cannot read the exit status of a task under ${cfg.hypervisor}; upgrade Blixard on it" >&2
        exit 1
      fi
    '';

    # A write to this device makes QEMU exit with an odd status. With `reboot=pci` (the last `reboot=` wins), the kernel
    # writes to it when it reboots. It needs no driver; NixOS kernels have none for pvpanic.
    boot.kernelParams = lib.mkIf (isTask && hasExitDevice) [ "reboot=pci" ];
    microvm.qemu.extraArgs = lib.mkIf (isTask && hasExitDevice) [
      "-device"
      "isa-debug-exit,iobase=${port},iosize=1"
    ];
  };
}
