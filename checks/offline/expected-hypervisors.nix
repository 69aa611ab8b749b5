# Facts about the settings for single hypervisors, for `lib.runTests`.
inputs:
let
  inherit (import ./machines.nix inputs) lib;
in
lib.runTests { }
