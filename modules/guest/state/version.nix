# The default of `system.stateVersion`, and its record beside the data.
#
# Services choose their data's directory and format by that version. The default follows nixpkgs, so an update could
# start PostgreSQL on an empty directory. The guest makes the comparison, because a backup, a rename or an import can
# bring it data of any version.
{
  config,
  lib,
  options,
  pkgs,
  ...
}:
let
  cfg = config.blixard.vm;
  inherit (import ./layout.nix) idsDirectory;
  hasMounts = import ./mounts.nix { inherit config lib; } != [ ];
  hasStateVolume = lib.isInt cfg.state || cfg.hasAutomaticVolume;

  defaultPriority = 1400;
  isImplicit = options.system.stateVersion.highestPrio >= defaultPriority;

  # The kernel prints a message of level 0 at once and in one piece.
  script = pkgs.writeShellScript "blixard-state-version" ''
    set -o errexit
    PATH=${pkgs.coreutils}/bin
    record=${idsDirectory}/blixard-state-version
    current=${config.system.stateVersion or lib.trivial.release}
    recorded=$(cat $record 2>/dev/null) || true
    if [ "$recorded" = $current ]; then exit 0; fi
    ${lib.optionalString isImplicit ''
      if [ -n "$recorded" ]; then
        echo "<0>blixard: the data is from NixOS $recorded, and services could start empty under $current. Add this line to the guest: system.stateVersion = \"$recorded\";" > /dev/kmsg
        exit 1
      fi
    ''}
    # A full disk must not stop the boot.
    { mkdir -p ${idsDirectory} && echo $current > $record.new && sync $record.new && mv $record.new $record; } || true
  '';
in
{
  # For a guest with other storage, NixOS warns until the user sets the option.
  system.stateVersion = lib.mkIf (!hasMounts || hasStateVolume) (lib.mkOverride defaultPriority lib.trivial.release);

  systemd.services = lib.mkIf (hasStateVolume || hasMounts && cfg.detectedState.keepsIds) {
    blixard-state-version = {
      description = "Compare system.stateVersion with the version of the data";
      requiredBy = [ "sysinit.target" ];
      before = [
        "sysinit.target"
        "systemd-tmpfiles-setup.service"
      ];
      # Under cloud-hypervisor, the host needs their report to notice the reboot.
      after = [
        "blixard-guest-started.service"
        "blixard-task-started.service"
      ];
      # A restart would stop every service. switch/boot-parts.nix reboots the guest for another version.
      restartIfChanged = false;
      unitConfig = {
        DefaultDependencies = false;
        RequiresMountsFor = idsDirectory;
        # A reboot ends the VM under every hypervisor, and fails a task.
        FailureAction = "reboot-force";
      };
      serviceConfig = {
        Type = "oneshot";
        RemainAfterExit = true;
        ExecStart = script;
      };
    };
  };
}
