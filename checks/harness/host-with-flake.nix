# The members `host` and `flake` of a set: one node, and the flake that its steps deploy.
{ nixpkgs, blixard, ... }@inputs:
{
  # The text of the flake's `microvms`. It can use `blixard` and `inputs`.
  microvms,
  modules,
}:
let
  system = "x86_64-linux";
in
{
  flake = nixpkgs.legacyPackages.${system}.writeTextDir "flake.nix" ''
    {
    ${import ./flake-inputs.nix inputs}
      outputs = { blixard, ... }@inputs: { microvms = ${microvms}; };
    }
  '';
  host =
    (nixpkgs.lib.nixosSystem {
      inherit system;
      modules = modules ++ [
        blixard.nixosModules.blixard
        ../../templates/default/blixard.nix
        ./switch/machine.nix
      ];
    }).config.system.build.containerInit;
}
