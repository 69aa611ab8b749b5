# Shuts guests down when their host shuts down. systemd stops this unit before the VMs, the lease watchdog, the daemon
# and the network.
{ config, lib, ... }:
let
  cfg = config.services.blixard;
  drain = "${cfg.package}/bin/blixardd drain";
  directory =
    key: usual: if (cfg.settings.host.${key} or null) == null then usual else cfg.settings.host.${key};
in
{
  config = lib.mkIf (cfg.enable && lib.elem "host" cfg.roles) {
    systemd.services.blixard-drain = {
      description = "Blixard guest shutdown";
      wantedBy = [ "multi-user.target" ];
      wants = [ "network-online.target" ];
      after = [
        "blixardd.service"
        "blixard-lease.service"
        "dbus.service"
        "network.target"
        "network-online.target"
      ];
      # An upgrade must not shut guests down.
      restartIfChanged = false;
      stopIfChanged = false;
      unitConfig.StartLimitIntervalSec = 0;
      serviceConfig = {
        Type = "oneshot";
        RemainAfterExit = true;
        ExecStart = "${drain} --up";
        ExecStop = drain;
        # `drain` extends this timeout for guests with a longer stop timeout.
        TimeoutStopSec = 150;
        NotifyAccess = "exec";
        RuntimeDirectory = "blixard-drain";
        # The daemon outlives this unit, and reads there that it must not restart guests.
        RuntimeDirectoryPreserve = true;
        # The shutdown command talks to a hypervisor that its guest may have compromised.
        CapabilityBoundingSet = [
          "CAP_SETUID"
          "CAP_SETGID"
          "CAP_DAC_OVERRIDE"
          "CAP_KILL"
        ];
        NoNewPrivileges = true;
        ProtectSystem = "strict";
        ReadWritePaths = [
          "-${directory "runtime_dir" "/run/blixard-vms"}"
          "-${directory "state_dir" "/var/lib/blixard"}"
        ];
        ProtectHome = true;
        PrivateDevices = true;
        ProtectKernelTunables = true;
        ProtectKernelModules = true;
        ProtectKernelLogs = true;
        ProtectControlGroups = true;
        ProtectClock = true;
        RestrictRealtime = true;
        RestrictSUIDSGID = true;
        RestrictNamespaces = true;
        LockPersonality = true;
        RestrictAddressFamilies = [
          "AF_UNIX"
          "AF_VSOCK"
          "AF_INET"
          "AF_INET6"
        ];
      };
    };
  };
}
