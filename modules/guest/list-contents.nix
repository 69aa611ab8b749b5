# Lists a NixOS system's store paths and systemd units, for `blixard plan` and `blixard vm diff`.
#
# The lines are `path HASH SIZE NAME` and `unit SHA256 FILE`. HASH is abbreviated, so the list references no store path.
# The parser is in crates/blixard-core/src/ports/nix/guest_contents.rs.
{ pkgs, toplevel }:
pkgs.runCommand "guest-contents" { closure = pkgs.closureInfo { rootPaths = [ toplevel ]; }; } ''
  # Each record of the registration starts with three lines: the path, its NAR hash and its NAR size.
  while read -r line; do
    if [[ $line == sha256[-:]* ]]; then
      read -r size
      echo "path ''${base:0:12} $size ''${base:33}"
    fi
    base=''${line##*/}
  done < $closure/registration > $out

  if [ -d ${toplevel}/etc/systemd/system ]; then
    cd ${toplevel}/etc/systemd/system
    for file in * *.d/*; do
      if [ -e "$file" ] && [ ! -d "$file" ]; then
        printf 'unit %s %s\n' "$(sha256sum < "$file" | cut -d ' ' -f 1)" "$file" >> $out
      fi
    done
  fi
''
