# The settings of the agent's search for files in memory that evaluation has not foreseen.
{ config, lib, ... }:
let
  cfg = config.blixard.vm;
  inherit (import ./paths.nix { inherit lib; }) normalize coveredBy withPrivate;
  expendable = import ./expendable.nix;
  searches = cfg.agent.enable && cfg.state != null && cfg.kind != "task";

  # Each boot replaces these files.
  rewritten = lib.catAttrs "path" (
    lib.filter ({ type, path, ... }: builtins.match "F.*|f.*[+].*" type != null && builtins.match "/[^:%]+" path != null) (
      import ./tmpfiles.nix { inherit config lib; }
    )
  );
  system = expendable.directories ++ expendable.writtenAtRuntime;
  skipped = withPrivate cfg.disposable ++ system ++ lib.filter (path: !coveredBy system path) rewritten;

  # A whole spec has at most 32 KiB.
  labelMaxBytes = 4096;
  append =
    label: path:
    let
      longer = if label == "" then path else "${label}:${path}";
    in
    if lib.stringLength longer <= labelMaxBytes then longer else label;
  label = if cfg.state == null then "/" else lib.foldl' append "" (lib.unique (map normalize cfg.disposable));

  refuseColons =
    option:
    map (path: {
      assertion = !lib.hasInfix ":" (toString path);
      message = "blixard.vm.${option}: ${toString path} contains a colon, which separates the paths in the agent's list; name its parent directory instead.";
    }) cfg.${option};
in
{
  assertions = refuseColons "disposable" ++ refuseColons "persistent";

  # `deploy` compares the new generation's label with the files that the running agent has found.
  blixard.vm.stateLabels = lib.mkIf (label != "") { "blixard/disposable" = label; };

  systemd.services = lib.mkIf searches {
    # systemd would expand a percent sign.
    blixard-guest.environment.BLIXARD_DISPOSABLE = lib.replaceString "%" "%%" (lib.concatStringsSep ":" (lib.unique skipped));
  };
}
