# Lists what a switch may leave unapplied, so that `plan` and `deploy` can name it when it changes.
#
# The lines are `file SHA256 PATH` for a file in /etc, `unwatched PATH` if no unit depends on that file, and `kept UNIT`
# for a service that a switch leaves running. The parser is in crates/blixard-core/src/ports/nix/guest_contents.rs.
{
  config,
  lib,
  pkgs,
}:
let
  units = config.environment.etc."systemd/system".source;

  # A switch applies these itself, or programs read them at each use.
  applied = [
    "bashrc"
    "hosts"
    "issue"
    "lsb-release"
    "os-release"
    "pam"
    "pam.d"
    "profile"
    "profiles"
    "set-environment"
    "shells"
    "ssh/authorized_keys.d"
    "ssh/ssh_config"
    "ssh/ssh_known_hosts"
    "sudoers"
    "systemd/system"
    "systemd/system.conf"
    "systemd/user"
    "terminfo"
    "tmpfiles.d"
  ];
  isListed = file: file.enable && !lib.any (name: lib.hasPrefix "${name}/" "${file.target}/") applied;
  files = lib.filter isListed (lib.attrValues config.environment.etc);
in
pkgs.runCommand "switch-gaps"
  {
    __structuredAttrs = true;
    closure = pkgs.closureInfo { rootPaths = [ units ]; };
    sources = lib.listToAttrs (map (file: lib.nameValuePair "/etc/${file.target}" "${file.source}") files);
  }
  ''
    for path in "''${!sources[@]}"; do
      source=''${sources[$path]}
      if [[ $source == "$NIX_STORE"/* && -f $source ]]; then hash=$(sha256sum < "$source"); else hash=$(sha256sum <<< "$source"); fi
      echo "file ''${hash%% *} $path"
      name=''${source#"$NIX_STORE"/}
      grep -qxF -- "$NIX_STORE/''${name%%/*}" "$closure/store-paths" || echo "unwatched $path"
    done > $out

    cd ${units}
    has() { grep -qsxE "$1" -- "$unit" "$unit".d/*.conf /dev/null; }
    for unit in *.service; do
      if has 'X-RestartIfChanged=false|(RefuseManualStop|X-OnlyManualStart)=(true|yes)' && ! has X-ReloadIfChanged=true; then
        echo "kept $unit"
      fi
    done >> $out
  ''
