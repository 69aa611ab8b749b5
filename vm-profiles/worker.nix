# A task that runs one script, logs to its console, and powers off. If the script fails, the guest reboots instead. The
# hypervisor then exits with an error, and Blixard retries the task.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.blixard.profiles.worker;
  # modules/guest/task.nix adds the device that turns this into an exit status.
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
    description = "The script to run. It may run more than once, for example when its host is lost. Bash runs it with `errexit` and `pipefail`, so any failing command fails the task.";
  };

  config = {
    blixard.vm.task = true;
    # microvm.nix does not wait for the network, but the script may need it.
    systemd.network.wait-online.enable = lib.mkOverride 900 (
      config.blixard.vm.interfaces != [ ] || config.blixard.vm.network.mode == "lan"
    );
    systemd.services.blixard-worker = {
      description = "Blixard task";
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
