{
  description = "Test cases for Blixard's Nix code; see README.md";

  # Scenarios copy these inputs next to this directory.
  inputs = {
    nixpkgs.url = "path:/root/beside/nixpkgs";
    microvm.url = "path:/root/beside/microvm.nix";
    microvm.inputs.nixpkgs.follows = "nixpkgs";
    microvm.inputs.spectrum.follows = "nixpkgs";
    blixard.url = "path:/root/beside/blixard";
    blixard.inputs.nixpkgs.follows = "nixpkgs";
    blixard.inputs.microvm.follows = "microvm";
  };

  outputs =
    inputs:
    # For `nix flake check`, which would keep all checks in one process.
    removeAttrs inputs.blixard.outputs [ "checks" ]
    // {
      # Each is evaluated in a process of its own.
      separateChecks = inputs.blixard.checks.x86_64-linux;

      # The cases in FILE.nix, by name. This is a function, so that Nix can free each case's systems after use.
      casesOf = file: import (./. + "/${file}.nix") inputs;

      # These are built, so they need the stand-in as their nixpkgs.
      built = import ./built.nix inputs;
      unbuildable = import ./unbuildable.nix inputs;
    };
}
