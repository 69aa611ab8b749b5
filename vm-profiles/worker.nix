# A task that runs one script, logs to its console, and ends with the script's exit status. Blixard retries a task that
# has failed.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.blixard.profiles.worker;
  takesArguments = config.blixard.vm.arguments != null;
  readArguments = lib.optionalString takesArguments ''
    mapfile -d "" arguments <"$CREDENTIALS_DIRECTORY/blixard.arguments"
    set -- "''${arguments[@]}"
  '';
  end = ''
    case $SERVICE_RESULT in
      success) status=0 ;;
      exit-code) status=$EXIT_STATUS ;;
      *) status=1 ;;
    esac
    exec ${lib.getExe' config.system.build.blixardTaskExit "blixard-task-exit"} "$status"
  '';
in
{
  imports = [ ./minimal.nix ];

  options.blixard.profiles.worker.script = lib.mkOption {
    type = lib.types.lines;
    example = "curl --fail https://example.org/job | run-it";
    description = "The script to run. It may run more than once, for example when its host is lost. Bash runs it with `errexit` and `pipefail`, so any failing command fails the task. It finds the programs of `environment.systemPackages`, and its arguments in `\"$@\"` if `blixard.vm.arguments` is set.";
  };

  config = {
    blixard.vm.task = true;
    blixard.vm.reportExitStatus = lib.mkDefault (import ../modules/guest/has-console.nix { inherit config; });
    # microvm.nix does not wait for the network, but the script may need it.
    systemd.network.wait-online.enable = lib.mkOverride 900 (
      config.blixard.vm.interfaces != [ ] || config.blixard.vm.network.mode == "lan"
    );
    systemd.services.blixard-worker = {
      description = "Blixard task";
      wantedBy = [ "multi-user.target" ];
      wants = [ "network-online.target" ];
      after = [ "network-online.target" ];
      path = [
        "/run/wrappers"
        "/run/current-system/sw"
      ];
      serviceConfig = {
        Type = "oneshot";
        ExecStart = pkgs.writeShellScript "worker" ''
          set -o errexit -o pipefail
          ${readArguments}${cfg.script}
        '';
        ExecStopPost = "+${pkgs.writeShellScript "worker-end" end}";
        StandardOutput = "journal+console";
        StandardError = "journal+console";
      }
      // lib.optionalAttrs takesArguments { ImportCredential = "blixard.arguments"; };
    };
  };
}
