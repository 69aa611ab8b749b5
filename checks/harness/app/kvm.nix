# What a Debian machine needs for `nix run .#dev` in the scenario `dev_kvm`.
{ nixpkgs, blixard, ... }:
let
  system = "x86_64-linux";
  pkgs = nixpkgs.legacyPackages.${system};
  inherit (import ../../../nix/local/dev.nix { inherit nixpkgs blixard system; }) node;
  paths = pkgs.writeText "paths" ''
    node=${node}
    qemu=${pkgs.qemu_kvm}/libexec/qemu
    coreutils=${pkgs.coreutils}
  '';
in
{
  inherit paths;
  closure = pkgs.closureInfo { rootPaths = [ paths ]; };
}
