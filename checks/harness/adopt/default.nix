# The host of the scenario `adopt_microvm_nix`, its later systems, and its flake.
{ nixpkgs, ... }@inputs:
let
  pkgs = nixpkgs.legacyPackages.x86_64-linux;
  server = import ./server.nix inputs;
  runner = stage: (server stage).config.microvm.vms.wiki.config.config.microvm.declaredRunner;
  files = pkgs.linkFarm "adopt" {
    installed = (server 1).config.system.build.toplevel;
    prepared = (server 2).config.system.build.toplevel;
    guest = runner 3;
    reordered = runner 4;
    "flake.nix" = pkgs.writeText "flake.nix" ''
      {
      ${import ../flake-inputs.nix inputs}
        outputs = { blixard, ... }@inputs: {
          nixosConfigurations.server = import (blixard + "/checks/harness/adopt/server.nix") inputs 2;
          blixard.cluster = blixard.lib.mkCluster {
            backupRepositories.default.local = { url = "/srv/backups"; secret = "restic"; };
          };
        };
      }
    '';
  };
in
{
  inherit files;
  host = ((server 0).extendModules { modules = [ { harness.storePaths = [ files ]; } ]; }).config.system.build.containerInit;
}
