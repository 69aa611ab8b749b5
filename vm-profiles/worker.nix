# A task: does one thing, says on its console how that goes, and powers off. Where that fails the guest reboots instead,
# which is how Blixard hears of it: the runner ends with an error, and the task is run again.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.blixard.profiles.worker;
  # modules/guest/task.nix says what hears it.
  fail =
    if config.microvm.qemu.machine == "microvm" then
      "echo b > /proc/sysrq-trigger"
    else
      "printf x | ${lib.getExe' pkgs.coreutils "dd"} of=/dev/port bs=1 seek=244 conv=notrunc";
  end = ''
    if [ "$SERVICE_RESULT" = success ]; then
      exec ${lib.getExe' pkgs.systemd "systemctl"} poweroff --no-block
    fi
    ${lib.getExe' pkgs.coreutils "sync"}
    ${fail}
  '';
in
{
  imports = [ ./minimal.nix ];

  options.blixard.profiles.worker.script = lib.mkOption {
    type = lib.types.lines;
    example = "curl --fail https://example.org/job | run-it";
    description = "What it does, perhaps more than once: when its host is lost it runs again elsewhere. Bash runs it with `errexit` and `pipefail`, so any command that fails ends the task as failed.";
  };

  config = {
    blixard.vm.task = true;
    # microvm.nix waits for no network; here a script may need it.
    systemd.network.wait-online.enable = lib.mkOverride 900 (config.blixard.vm.interfaces != [ ]);
    systemd.services.blixard-worker = {
      description = "What this guest is for";
      wantedBy = [ "multi-user.target" ];
      wants = [ "network-online.target" ];
      after = [ "network-online.target" ];
      serviceConfig = {
        Type = "oneshot";
        ExecStart = pkgs.writeShellScript "worker" ''
          set -o errexit -o pipefail
          ${cfg.script}
        '';
        ExecStopPost = "+${pkgs.writeShellScript "worker-end" end}";
        StandardOutput = "journal+console";
        StandardError = "journal+console";
      };
    };
  };
}
