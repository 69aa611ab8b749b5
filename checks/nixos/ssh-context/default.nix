# Deploys a named flake from a machine without a daemon, over SSH.
{ blixard, infra, ... }:
let
  flake = infra.flakeWith ''blixard.name = "infra";'' "{ hello = blixard.vmProfiles.minimal; }";
in
{
  nodes.server = {
    imports = [
      ../host.nix
      blixard.nixosModules.blixard
    ];
    services.openssh.enable = true;
    virtualisation.additionalPaths = infra.sources ++ infra.runners { hello = blixard.vmProfiles.minimal; };
    environment.etc."infra/flake.nix".source = "${flake}/flake.nix";
  };
  nodes.laptop = {
    imports = [ (import ../laptop.nix { inherit blixard infra; }) ];
    environment.etc."infra/flake.nix".source = "${flake}/flake.nix";
  };
}
