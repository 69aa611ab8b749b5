# Renders one entry of `systemd.services` as a unit file, for the keys that our modules set.
{ lib }:
service:
let
  lines =
    name: value:
    if builtins.isList value then
      lib.concatMapStrings (one: "${name}=${toString one}\n") value
    else if builtins.isBool value then
      "${name}=${lib.boolToString value}\n"
    else
      "${name}=${toString value}\n";
  section = title: settings: "[${title}]\n" + lib.concatStrings (lib.mapAttrsToList lines settings);
in
section "Unit" (
  lib.filterAttrs (_: value: value != [ ] && value != "") {
    Description = service.description;
    After = toString service.after;
    Wants = toString service.wants;
  }
  # The triggers are a store path that changes with the configuration.
  // removeAttrs service.unitConfig [ "X-Restart-Triggers" ]
)
+ "\n"
+ section "Service" (
  service.serviceConfig
  # NixOS writes these for its switch script, and systemd ignores them. They matter because guests can be fenced while the
  # daemon is stopped.
  // lib.optionalAttrs (!service.restartIfChanged or true) { X-RestartIfChanged = false; }
  // lib.optionalAttrs (!service.stopIfChanged or true) { X-StopIfChanged = false; }
)
+ lib.optionalString (
  service.wantedBy != [ ]
) "\n[Install]\nWantedBy=${toString service.wantedBy}\n"
