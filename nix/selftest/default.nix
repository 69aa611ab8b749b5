# `nix run blixard#selftest`: selftest.sh, with the flake that it deploys.
{ pkgs, blixard }:
let
  inherit (blixard.inputs) nixpkgs microvm;
  # The script adds plan.json.
  flake = pkgs.writeText "selftest-flake.nix" ''
    {
      inputs = {
        nixpkgs.url = "path:${nixpkgs}";
        microvm.url = "path:${microvm}";
        microvm.inputs.nixpkgs.follows = "nixpkgs";
        microvm.inputs.spectrum.follows = "nixpkgs";
        blixard.url = "path:${blixard}";
        blixard.inputs.nixpkgs.follows = "nixpkgs";
        blixard.inputs.microvm.follows = "microvm";
      };
      outputs = { blixard, ... }: {
        blixard.name = "blixard-selftest";
        microvms = import (blixard + "/nix/selftest/vms.nix") blixard (builtins.fromJSON (builtins.readFile ./plan.json));
      };
    }
  '';
in
pkgs.writeShellApplication {
  name = "selftest";
  runtimeInputs = [
    blixard.packages.${pkgs.stdenv.hostPlatform.system}.default
    pkgs.coreutils
    pkgs.jq
  ];
  text = ''
    SELFTEST_FLAKE=${flake}
    ${builtins.readFile ./selftest.sh}
  '';
}
