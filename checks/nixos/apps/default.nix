# A guest's state, its secret files, a switch, and the problems that do not end its traffic.
{ blixard, infra, ... }:
{
  nodes.machine = {
    imports = [
      ../host.nix
      blixard.nixosModules.blixard
    ];
    virtualisation.additionalPaths =
      infra.sources ++ infra.runners { app = ./guest.nix; } ++ infra.runners { app = ./edited.nix; };
    environment.etc."infra/flake.nix".source =
      "${infra.flake ''{ app = blixard + "/checks/nixos/apps/guest.nix"; }''}/flake.nix";
  };
}
