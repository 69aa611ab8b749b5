# blixardd.toml, checked at build time. The daemon exits on an invalid file, and in a cluster its guests are then fenced.
{
  lib,
  pkgs,
  package,
  settings,
}:
let
  # Omit null values, so that the daemon applies its defaults.
  written =
    value:
    if lib.isAttrs value && !lib.isDerivation value then
      lib.filterAttrs (_: inner: inner != null && inner != { }) (lib.mapAttrs (_: written) value)
    else
      value;
  unchecked = (pkgs.formats.toml { }).generate "blixardd.toml" (written settings);

  checked = pkgs.runCommandLocal "blixardd.toml" { passthru.settings = written settings; } ''
    if ! ${package}/bin/blixardd --config ${unchecked} --check-config; then
      echo "services.blixard.settings is invalid; ${package}/share/doc/blixard/blixardd.toml describes every key." >&2
      exit 1
    fi
    cp ${unchecked} $out
  '';
in
if pkgs.stdenv.buildPlatform.canExecute pkgs.stdenv.hostPlatform then checked else unchecked
