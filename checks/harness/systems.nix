# The sets of derivations that build.py accepts. A machine's derivation is the PID 1 of its container.
{ nixpkgs, blixard, ... }@inputs:
let
  inherit (nixpkgs) lib;
  machinesOf =
    test:
    lib.mapAttrs (_: machine: machine.system.build.containerInit)
      (test.extend { modules = [ { defaults = ./container.nix; } ]; }).nodes;
in
{
  firstHour = import ./first-hour.nix inputs;
  adopt = import ./adopt inputs;
  apps = import ./apps inputs;
  boot = import ./boot inputs;
  edit = import ./edit inputs "scenario";
  editBench = import ./edit inputs "bench";
  machine = import ./machine inputs;
  podman = import ./podman inputs;
  switch = import ./switch inputs;
  dev = import ./app/dev.nix inputs;
  devKvm = import ./app/kvm.nix inputs;
  userTest = import ./app/user-test.nix inputs machinesOf;
  tutorial = import ./tutorial.nix inputs;
  # The machines of each test in checks/nixos.
  tests = lib.mapAttrs' (
    name: test: lib.nameValuePair (lib.removePrefix "vm-" name) (machinesOf test)
  ) (lib.filterAttrs (name: _: lib.hasPrefix "vm-" name) blixard.checks.x86_64-linux);
}
