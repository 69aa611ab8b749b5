# The development shell for NixOS. Test hosts also need a Debian machine; see CONTRIBUTING.md.
{ pkgs }:
pkgs.mkShell {
  packages = [
    pkgs.cargo
    pkgs.cargo-nextest
    pkgs.clippy
    pkgs.deadnix
    pkgs.lychee
    pkgs.mdbook
    pkgs.nixfmt
    pkgs.python3
    pkgs.rustc
    pkgs.rustfmt
    pkgs.statix
  ];
}
