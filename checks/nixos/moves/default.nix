# Moves a guest with a volume between two machines: live, with a restart, and by a drain.
{
  blixard,
  infra,
  lib,
  ...
}:
let
  common =
    { config, ... }:
    {
      imports = [
        ../host.nix
        blixard.nixosModules.blixard
      ];
      services.blixard = {
        openFirewall = true;
        bridge.enable = lib.mkForce false;
        settings.cluster = {
          listen = "[::]:7440";
          advertise = "${config.networking.hostName}:7440";
        };
      };
    };
in
{
  nodes.beta = common;
  nodes.alpha = {
    imports = [ common ];
    environment.etc."infra/flake.nix".source =
      "${infra.flake ''{ db = import (blixard + "/checks/nixos/moves/guest.nix") blixard; }''}/flake.nix";
    virtualisation.additionalPaths = infra.sources ++ infra.runners { db = import ./guest.nix blixard; };
  };
}
