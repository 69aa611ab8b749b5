# Evaluates a template's outputs with this flake's inputs, and with a test machine in place of the user's own.
{
  blixard,
  nixpkgs,
  microvm,
}:
name:
let
  inherit (nixpkgs) lib;
  inherit (blixard.templates.${name}) path;
  flake = import (path + "/flake.nix");
  outputs = flake.outputs (
    builtins.intersectAttrs (builtins.functionArgs flake.outputs) {
      inherit nixpkgs microvm blixard;
      self = outputs // {
        outPath = path;
      };
    }
  );

  # The placeholders for the user's machine configurations, which fail an assertion.
  placeholders = lib.filter (file: baseNameOf file == "configuration.nix") (
    lib.filesystem.listFilesRecursive path
  );
  installed = {
    disabledModules = placeholders;
    imports = [ ./installed.nix ];
    networking.hostName = "nixos";
  };
  whole =
    _: machine:
    if placeholders == [ ] then machine else machine.extendModules { modules = [ installed ]; };
in
outputs // { nixosConfigurations = lib.mapAttrs whole (outputs.nixosConfigurations or { }); }
