# A user's flake for the NixOS tests. They have no network, so its inputs are store paths.
{
  pkgs,
  self,
  system,
  nixpkgs,
  microvm,
}:
rec {
  /**
    A flake with these `microvms`, Nix code that may use `blixard`. Also what it needs is in the store of a machine
    that has it.
  */
  flake = flakeWith "";

  /**
    Like `flake`, with further outputs as Nix code.
  */
  flakeWith =
    outputs: microvms:
    pkgs.writeTextDir "flake.nix" ''
      {
        inputs = {
          nixpkgs.url = "path:${nixpkgs}";
          blixard.url = "path:${self}";
          blixard.inputs.nixpkgs.follows = "nixpkgs";
          blixard.inputs.microvm.follows = "microvm";
          microvm.url = "path:${microvm}";
          microvm.inputs.nixpkgs.follows = "nixpkgs";
          microvm.inputs.spectrum.follows = "nixpkgs";
        };
        outputs = { self, nixpkgs, blixard, microvm }: {
          microvms = blixard.lib.mkMicrovms {
            inherit nixpkgs;
            system = "${system}";
            modules = [ (blixard + "/checks/emulated.nix") (blixard + "/checks/patient.nix") ];
          } ${microvms};
          ${outputs}
        };
      }
    '';

  /**
    The runners of these modules, to be in the store of a machine: without a network nothing of them can be built there.
  */
  runners =
    modules:
    builtins.attrValues (
      self.lib.mkMicrovms {
        inherit system;
        modules = [
          ./emulated.nix
          ./patient.nix
        ];
      } modules
    );

  # The sources that are needed to evaluate the flake.
  sources = [
    nixpkgs
    microvm
    self
  ];
}
