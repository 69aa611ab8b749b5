{
  description = "What Blixard's modules give, as plain data: compared with the snapshots, and refused where it should be";

  # Scenarios put these next to this directory.
  inputs = {
    nixpkgs.url = "path:/root/beside/nixpkgs";
    microvm.url = "path:/root/beside/microvm.nix";
    microvm.inputs.nixpkgs.follows = "nixpkgs";
    microvm.inputs.spectrum.follows = "nixpkgs";
    blixard.url = "path:/root/beside/blixard";
    blixard.inputs.nixpkgs.follows = "nixpkgs";
    blixard.inputs.microvm.follows = "microvm";
  };

  outputs = inputs: {
    # Each becomes a file of `snapshots/`.
    snapshots = import ./snapshots.nix inputs;
    # Each becomes a file of docs/manual/.
    pages = import ./pages.nix inputs;
    # Each has a `value`, whose evaluation must fail, and the words that it `says`.
    refused = import ./refused.nix inputs;
    # Each has a `value` that evaluates, and whose build must fail with what it `says`.
    unbuildable = import ./unbuildable.nix inputs;
    # Each must build.
    built = import ./built.nix inputs;
    # The tests of expected.nix that fail.
    failures = import ./expected.nix inputs;
    # What must simply evaluate.
    evaluated = import ./evaluated.nix inputs;
  };
}
