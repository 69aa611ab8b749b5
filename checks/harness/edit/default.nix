# The host and the flake of the scenario `guest_switch`, or of `bench edit-to-live`.
{ nixpkgs, blixard, ... }@inputs:
set:
let
  system = "x86_64-linux";
  guests = edits: (import ./guests.nix inputs edits).${set};
in
# The host builds the edited guests itself. These provide the builds' inputs.
guests { }
// nixpkgs.lib.optionalAttrs (set == "scenario") { rebooted = (guests { reboots = true; }).app; }
// {
  flake = nixpkgs.legacyPackages.${system}.writeTextDir "flake.nix" ''
    {
    ${import ../flake-inputs.nix inputs}
      outputs = { blixard, ... }@inputs: {
        microvms = (import (blixard + "/checks/harness/edit/guests.nix") inputs (import ./edits.nix)).${set};
      };
    }
  '';
  host =
    (nixpkgs.lib.nixosSystem {
      inherit system;
      modules = [
        blixard.nixosModules.blixard
        ../../../templates/default/blixard.nix
        ../switch/machine.nix
        ({ pkgs, ... }: { environment.systemPackages = [ pkgs.postgresql ]; })
      ];
    }).config.system.build.containerInit;
}
