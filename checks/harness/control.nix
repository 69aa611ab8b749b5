# A guest of plain microvm.nix that prints its failed units and powers off. Any failure in it is a fault of the harness.
{ lib, ... }:
{
  networking.hostName = "control";
  system.stateVersion = lib.trivial.release;

  systemd.services.report = {
    wantedBy = [ "multi-user.target" ];
    serviceConfig.StandardOutput = "journal+console";
    script = ''
      state=$(systemctl is-system-running --wait || true)
      # Timers start these units later in a guest's life.
      systemctl start logrotate.service systemd-tmpfiles-clean.service || true
      failed=$(systemctl list-units --failed --plain --no-legend | cut -d ' ' -f 1)
      for unit in $failed; do journalctl --no-pager --lines=20 --unit "$unit"; done
      echo "control is $state; failed units: [$failed]"
      systemctl poweroff
    '';
  };
}
