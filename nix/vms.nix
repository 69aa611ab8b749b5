# The VMs of a user's flake by name, as the daemon finds them. Each has its `runner`, `spec` and `system`.
{ lib }:
flake:
{
  # Names as in `blixard deploy .#NAME`, or null for all.
  only ? null,
  ...
}@options:
let
  inherit (import ../modules/guest/from-microvm.nix) vmName;
  describe =
    ask:
    let
      found = import ../crates/blixard-nix/src/evaluate.nix (
        builtins.intersectAttrs { adapter = null; } options
        // {
          inherit ask;
          describe = true;
          withRunners = true;
        }
      ) flake;
    in
    lib.throwIf (found.missing != [ ]) "the flake has no VM ${toString (lib.catAttrs "name" found.missing)}" (
      # A microvm.nix host lists its guests.
      lib.concatMap (vm: if vm ? guests then describe vm.guests else [ vm ]) found.vms
    );
  checked =
    vm:
    let
      refusals = vm.spec.microvmNix.refusals or [ ];
    in
    lib.throwIf (refusals != [ ]) "${vm.output}.${vm.name}: ${lib.concatLines refusals}" vm;
  named = name: {
    inherit name;
    output = null;
  };
in
lib.genAttrs' (describe (lib.mapNullable (map named) only)) (vm: lib.nameValuePair (vmName vm.name) (checked vm))
