# Settings of the guest `app` that a switch must apply, name, or leave to a restart. steps.sh compares them after a boot.
{ page, reboots }:
{ lib, pkgs, ... }:
let
  isSwitched = page == "two" || page == "four";
  boot = if reboots then "2" else "1";
  owner = if isSwitched then "alice" else "root";
  oneshot = script: {
    inherit script;
    wantedBy = [ "multi-user.target" ];
    serviceConfig = {
      Type = "oneshot";
      RemainAfterExit = true;
    };
  };
in
lib.mkMerge [
  # A switch applies these.
  {
    blixard.vm.secretFiles.token = {
      inherit owner;
      generate = true;
    };
    systemd.services.reader = lib.recursiveUpdate (oneshot "cat /run/blixard-secrets/token >/dev/null") {
      serviceConfig.User = owner;
    };
    # The home of a service's user is otherwise kept, and its mount needs a restart.
    blixard.vm.disposable = [ "/home/alice" ];
    systemd.services.restarted = oneshot "echo ${page} >/run/restarted";
    systemd.tmpfiles.rules = [ "L+ /srv/replaced - - - - ${pkgs.writeText "page" "${page}\n"}" ];
    boot.kernel.sysctl."vm.swappiness" = if isSwitched then 7 else 8;
    users.users.bob = lib.mkIf isSwitched { isNormalUser = true; };
  }
  # `plan` and `deploy` name these.
  {
    environment.etc."edited.conf".text = "${page}\n";
    systemd.services.kept = oneshot "echo ${page} >/run/kept" // {
      restartIfChanged = false;
    };
  }
  # These restart the guest.
  {
    users.users.alice = {
      isNormalUser = true;
      hashedPassword = "$6$salt$hash${boot}";
    };
    systemd.sockets.echo = {
      wantedBy = [ "sockets.target" ];
      listenStreams = [ "700${boot}" ];
      socketConfig.Accept = true;
    };
    systemd.services."echo@".script = "true";
    systemd.tmpfiles.rules = [ "L /srv/linked - - - - ${pkgs.writeText "boot" "${boot}\n"}" ];
    boot.postBootCommands = "echo ${boot} >/run/post-boot";
    boot.kernel.sysctl."vm.vfs_cache_pressure" = lib.mkIf (!reboots) 99;
  }
  {
    # This unit makes every switch end with status 4.
    systemd.services.optional = oneshot "false";
    blixard.vm.health.units = [ "multi-user.target" ];
    blixard.vm.health.checks = lib.optional reboots {
      kind = "command";
      argv = [ "${pkgs.writeShellScript "check" "true"}" ];
    };
    # Equal files, which an optimised store links.
    system.extraDependencies = map (name: pkgs.writeText "twin-${page}-${name}" page) [
      "a"
      "b"
    ];
  }
]
