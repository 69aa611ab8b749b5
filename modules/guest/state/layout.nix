# The layout of the volume `state`. It is stored data, so it must not change.
rec {
  # The volume holds `lib` and `db` at its root.
  stateMount = "/var";
  # A directory outside the mount has its whole path below this one, so its files stay in place when a parent is added.
  bindRoot = "${stateMount}/persistent";
  # NixOS records there which IDs it has given to users and groups.
  idsDirectory = "${stateMount}/lib/nixos";
}
