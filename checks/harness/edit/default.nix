# The host and the flake of the scenario `guest_switch`, or of `bench edit-to-live`.
{ nixpkgs, ... }@inputs:
set:
let
  guests = edits: (import ./guests.nix inputs edits).${set};
in
# The host builds the edited guests itself. These provide the builds' inputs.
guests { }
// nixpkgs.lib.optionalAttrs (set == "scenario") { rebooted = (guests { reboots = true; }).app; }
// import ../host-with-flake.nix inputs {
  microvms = ''(import (blixard + "/checks/harness/edit/guests.nix") inputs (import ./edits.nix)).${set}'';
  modules = [ ({ pkgs, ... }: { environment.systemPackages = [ pkgs.postgresql ]; }) ];
}
