# The host and the flake of the scenario `real_apps`.
{
  nixpkgs,
  blixard,
  agenix,
  ...
}@inputs:
let
  inherit (nixpkgs) lib;
  system = "x86_64-linux";
in
# The host builds the guests itself, because their secret is encrypted to its cluster. These provide the builds' inputs.
import ./guests.nix inputs {
  version = 1;
  encrypted = builtins.toFile "placeholder.age" "";
}
// {
  flake = nixpkgs.legacyPackages.${system}.writeTextDir "flake.nix" ''
    {
    ${import ../flake-inputs.nix inputs}
      inputs.agenix = { url = "path:${agenix}"; flake = false; };
      outputs = { blixard, ... }@inputs: {
        microvms = import (blixard + "/checks/harness/apps/guests.nix") inputs {
          version = import ./version.nix;
          encrypted = ./metrics-token.age;
        };
        blixard.cluster = blixard.lib.mkCluster {
          backupRepositories.default.local = { url = "/srv/backups"; secret = "restic"; };
        };
      };
    }
  '';

  host =
    (lib.nixosSystem {
      inherit system;
      modules = [
        blixard.nixosModules.blixard
        ../../../templates/default/blixard.nix
        ../container.nix
        (
          { pkgs, ... }:
          {
            networking.hostName = "alpha";
            networking.hosts."127.0.0.1" = [
              "git.example.test"
              "ntfy.example.test"
            ];
            services.blixard.ingress.enable = true;
            # The volumes and their snapshots count at their full size, but are nearly empty.
            services.blixard.settings.host.disk_mib = 100 * 1024;
            environment.systemPackages = [
              pkgs.age
              pkgs.git
            ];
            system.stateVersion = lib.trivial.release;
          }
        )
      ];
    }).config.system.build.containerInit;
}
