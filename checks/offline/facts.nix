# The tests that fail in each file expected*.nix. Every list must be empty.
inputs:
let
  inherit (inputs.nixpkgs) lib;
  files = lib.filterAttrs (name: _: lib.hasPrefix "expected" name) (builtins.readDir ./.);
in
lib.mapAttrs (name: _: import (./. + "/${name}") inputs) files
