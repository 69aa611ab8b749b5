# The outputs of a template, with the inputs of this flake, and with a machine where its user puts the one that there is.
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

  # What stands for the files of the user's machines, and refuses to be one.
  placeholders = lib.filter (file: baseNameOf file == "configuration.nix") (
    lib.filesystem.listFilesRecursive path
  );
  # As an installer leaves it.
  installed = {
    disabledModules = placeholders;
    fileSystems."/" = {
      device = "/dev/disk/by-label/nixos";
      fsType = "ext4";
    };
    boot.loader.systemd-boot.enable = true;
    networking.hostName = "nixos";
    system.stateVersion = "26.05";
  };
  whole =
    _: machine:
    if placeholders == [ ] then machine else machine.extendModules { modules = [ installed ]; };
in
outputs // { nixosConfigurations = lib.mapAttrs whole (outputs.nixosConfigurations or { }); }
