# Gives a guest the time that its slowest service may take to stop.
{ config, lib, ... }:
let
  # The other services, the file systems and the kernel.
  marginSeconds = 30;
  # The limit of `stopTimeoutMs`.
  maximumSeconds = 3600;

  # See systemd.time(7). Fractions and units below a second count as 1 s, and 0 turns a timeout off.
  secondsOf =
    value:
    let
      parts = lib.filter lib.isList (builtins.split "([0-9]+)([.][0-9]*)? *([a-zA-Z]*)" (toString value));
      partSeconds =
        part:
        let
          unit = lib.elemAt part 2;
          number = lib.toIntBase10 (lib.head part) + (if lib.elemAt part 1 == null then 0 else 1);
          is = pattern: builtins.match pattern unit != null;
        in
        if is "|s|sec|seconds?" then
          number
        else if is "m|min|minutes?" then
          60 * number
        else if is "ms|msec" then
          (number + 999) / 1000
        else if is "us|usec" then
          (number + 999999) / 1000000
        else
          maximumSeconds * number;
      sum = lib.foldl' builtins.add 0 (map partSeconds parts);
    in
    if sum == 0 then maximumSeconds else sum;

  # Such a unit has nothing to stop, and its `TimeoutSec` is meant for its start.
  onlyRunsOnce = settings: settings.Type or "" == "oneshot" && !settings ? ExecStop;
  timeoutsOf =
    { enable, serviceConfig, ... }:
    lib.optional (enable && (serviceConfig ? TimeoutStopSec || serviceConfig ? TimeoutSec) && !onlyRunsOnce serviceConfig) (
      serviceConfig.TimeoutStopSec or serviceConfig.TimeoutSec
    );
  timeouts = [
    (config.systemd.settings.Manager.DefaultTimeoutStopSec or 90)
  ]
  ++ lib.concatMap timeoutsOf (lib.attrValues config.systemd.services);
  longest = lib.foldl' lib.max 0 (map secondsOf (lib.filter (value: toString value != "") timeouts));
in
{
  blixard.vm.stopTimeoutMs = lib.mkOverride 1400 (1000 * lib.min maximumSeconds (longest + marginSeconds));
}
