# Units that kill a host's VMs when it is cut off from its cluster. A single host has them too, without a deadline.
# Otherwise its guests would need a restart before they could be fenced in a larger cluster (docs/design/fencing.md).
{ config, lib, ... }:
let
  cfg = config.services.blixard;
  lease = "${cfg.package}/bin/blixard-lease";

  # Leases require clock rate errors below 1 %, on hosts and on servers; a host with a worse clock does not renew its
  # lease. timesyncd slews offsets below 0.4 s. At a poll interval of 32 s it corrects an eighth of the remaining offset
  # per second, which is up to 5 % for longer than a lease. At 256 s it corrects a 64th: 0.63 %, plus 0.05 % for drift.
  timesyncd = ''
    [Time]
    PollIntervalMinSec=256
  '';
in
{
  config = lib.mkIf cfg.enable (
    lib.mkMerge [
      (lib.mkIf config.services.timesyncd.enable {
        environment.etc."systemd/timesyncd.conf.d/blixard.conf".text = timesyncd;
        systemd.services.systemd-timesyncd.restartTriggers = [ timesyncd ];
      })
      {
        # In parts per million; chrony's default is 8.3 %. The other time services of NixOS slew far less.
        services.chrony.extraConfig = lib.mkIf config.services.chrony.enable ''
          maxslewrate 5000
        '';
      }
      (lib.mkIf (lib.elem "host" cfg.roles) {
        # The hardware watchdog resets a machine whose kernel or PID 1 hangs while other hosts take over its VMs.
        systemd.settings = lib.mkIf (cfg.settings.cluster.listen != null) {
          # Weaker than `mkDefault`, with which server profiles such as srvos set their own value.
          Manager.RuntimeWatchdogSec = lib.mkOverride 1100 "30s";
        };

        # These units are not sandboxed. Both kill another cgroup, and the lease watchdog needs real-time scheduling and
        # locked memory. Setting up a sandbox can also fail, most likely when the machine is already in trouble.
        systemd.services = {
          # The lease watchdog. The daemon starts it with the first grant, not at boot. An upgrade must not restart it.
          blixard-lease = {
            description = "Blixard lease watchdog";
            after = [ "blixardd.service" ];
            restartIfChanged = false;
            stopIfChanged = false;
            unitConfig = {
              OnFailure = "blixard-fence.service";
              OnFailureJobMode = "replace-irreversibly";
              StartLimitIntervalSec = 0;
            };
            serviceConfig = {
              Type = "notify";
              NotifyAccess = "main";
              ExecStart = "${lease} hold";
              ExecStopPost = "${lease} fence";
              Restart = "no";
              TimeoutStartSec = "3s";
              TimeoutStopSec = "1s";
              WatchdogSec = "10s";
              WatchdogSignal = "SIGKILL";
              Slice = "system.slice";
              RuntimeDirectory = "blixard-lease";
              RuntimeDirectoryMode = "0755";
              CPUSchedulingPolicy = "fifo";
              CPUSchedulingPriority = 50;
              LimitMEMLOCK = "infinity";
              OOMScoreAdjust = -1000;
            };
          };
          # A separate unit, because the watchdog's own ExecStopPost can be killed together with it.
          blixard-fence = {
            description = "Blixard fence: kill all fenced VMs";
            restartIfChanged = false;
            unitConfig = {
              DefaultDependencies = false;
              StartLimitIntervalSec = 0;
            };
            serviceConfig = {
              Type = "oneshot";
              ExecStart = "${lease} fence";
              TimeoutStartSec = "3s";
              Slice = "system.slice";
            };
          };
        };
      })
    ]
  );
}
