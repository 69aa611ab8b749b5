{
  description = "Offline checks of Blixard's modules: snapshots of their output, and settings that they must reject";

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

  outputs = inputs: {
    # Each becomes a file of `snapshots/`.
    snapshots = import ./snapshots.nix inputs;
    # Each becomes a file of docs/manual/.
    pages = import ./pages.nix inputs;
    # Each has a `value` whose evaluation must fail with the message in `says`.
    refused = import ./refused.nix inputs;
    # Each has a `value` that evaluates, and whose build must fail with the message in `says`.
    unbuildable = import ./unbuildable.nix inputs;
    # Each must build.
    built = import ./built.nix inputs;
    # The tests of expected*.nix that fail.
    failures = builtins.concatMap (file: import file inputs) [
      ./expected.nix
      ./expected-hypervisors.nix
      ./expected-monitoring.nix
      ./expected-rollouts.nix
      ./expected-sharing.nix
    ];
    # Each must evaluate without an error.
    evaluated = import ./evaluated.nix inputs;
  };
}
