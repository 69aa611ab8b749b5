# What stops a host's microVMs when it is cut off from its cluster. A host by itself has it, too, without a deadline: guests that
# were started without it could not be fenced when the machine gets others beside it, before each is restarted (ADR 0037).
{ config, lib, ... }:
let
  cfg = config.services.blixard;
  lease = "${cfg.package}/bin/blixard-lease";

  # Leases count on clocks that are off by less than 1 %, on hosts and on servers; a host does not renew its lease by another one.
  # timesyncd corrects less than 0.4 s by slewing, in each second by an eighth of what is left while it asks every 32 s: by up to
  # 5 %, for longer than a lease. Where it asks every 256 s it is a 64th: 0.63 %, and 0.05 % for the drift.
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
        # In parts per million; chrony's own limit is 8.3 %. The other time services of NixOS slew by far less.
        services.chrony.extraConfig = lib.mkIf config.services.chrony.enable ''
          maxslewrate 5000
        '';
      }
      (lib.mkIf (lib.elem "host" cfg.roles) {
        # Below the lease, PID 1 and the kernel: a machine that hangs is reset, where others go on for it.
        systemd.settings = lib.mkIf (cfg.settings.cluster.listen != null) {
          # Weaker than `mkDefault`, with which server profiles such as srvos set their own value.
          Manager.RuntimeWatchdogSec = lib.mkOverride 1100 "30s";
        };

        # Neither is closed in as the daemon is. Both kill a cgroup that is not theirs, and the lease is real-time and locks its
        # memory. Whatever systemd sets up before a start, a namespace above all, can fail, and that just when a machine is in trouble.
        systemd.services = {
          # The holder of deadlines. The daemon starts it with the first grant, not the boot; an upgrade must not restart it.
          blixard-lease = {
            description = "Blixard's lease: kills every vm that may stop when it is over";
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
          # A unit of its own: what a stop of the lease runs dies with it.
          blixard-fence = {
            description = "Blixard's fence: kills every vm that may stop";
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
