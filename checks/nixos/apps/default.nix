# A guest's state, its secret files, and the problems that do not end its traffic.
{ blixard, infra, ... }:
{
  nodes.machine = {
    imports = [
      ../host.nix
      blixard.nixosModules.blixard
    ];
    virtualisation.additionalPaths = infra.sources ++ infra.runners { app = ./guest.nix; };
    environment.etc."infra/flake.nix".source =
      "${infra.flake ''{ app = blixard + "/checks/nixos/apps/guest.nix"; }''}/flake.nix";
  };
}
