# The `inputs` of a flake on a host of the harness, which has no network.
{
  nixpkgs,
  microvm,
  blixard,
  ...
}:
''
  inputs.nixpkgs.url = "path:${nixpkgs}";
  inputs.blixard.url = "path:${blixard}";
  inputs.blixard.inputs.nixpkgs.follows = "nixpkgs";
  inputs.blixard.inputs.microvm.url = "path:${microvm}";
  inputs.blixard.inputs.microvm.inputs.nixpkgs.follows = "nixpkgs";
  inputs.blixard.inputs.microvm.inputs.spectrum.follows = "nixpkgs";
''
