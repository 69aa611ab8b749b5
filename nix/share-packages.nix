# A NixOS module that uses the package set of `template`, an evaluated system, unless the guest configures nixpkgs
# differently.
template:
{ lib, options, ... }:
let
  # Overlays are functions and cannot be compared, so this compares where each option is defined.
  definitions =
    declared:
    lib.mapAttrs (_: option: {
      inherit (option) highestPrio;
      # `files` evaluates a default, and that of `buildPlatform` fails while `hostPlatform` is unset.
      files = lib.optionals (option.highestPrio < (lib.mkOptionDefault null).priority) option.files;
    }) (lib.filterAttrs (_: lib.isOption) declared.nixpkgs);
in
{
  # `nixpkgs.pkgs` would not help: NixOS evaluates that set again to add the overlay of microvm.nix.
  _module.args.pkgs = lib.mkIf (definitions options == definitions template.options) (
    lib.mkOverride 90 template.pkgs
  );
}
