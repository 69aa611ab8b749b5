# The host of the scenario `nixos_switch`. It builds its later systems itself; these provide the builds' inputs.
{ nixpkgs, blixard, ... }@inputs:
let
  system = "x86_64-linux";
  pkgs = nixpkgs.legacyPackages.${system};
  buildOf =
    modules:
    (nixpkgs.lib.nixosSystem {
      inherit system;
      modules = [ ./machine.nix ] ++ modules;
    }).config.system.build;
  installed = [
    blixard.nixosModules.blixard
    ../../../templates/default/blixard.nix
    { services.blixard.ingress.enable = true; }
  ];
in
import ./guests.nix nixpkgs
// {
  host = (buildOf [ ]).containerInit;
  installed = (buildOf installed).toplevel;
  updated = (buildOf (installed ++ [ (import ./update.nix blixard) ])).toplevel;
  app = pkgs.writeText "app" (blixard.lib.deployApps blixard).${system}.deploy.program;
  inputs = pkgs.writeText "inputs" (import ../flake-inputs.nix inputs);
}
