# The hosts, flakes and guests of the scenario `real_nixos`.
{
  nixpkgs,
  microvm,
  blixard,
  ...
}@inputs:
let
  inherit (nixpkgs) lib;
  system = "x86_64-linux";
  pkgs = nixpkgs.legacyPackages.${system};

  # The README's example, with the settings that emulated guests need.
  example = lib.pipe (builtins.readFile ../../README.md) [
    (lib.splitString "```nix flake\n")
    (parts: lib.elemAt parts 1)
    (lib.splitString "```")
    lib.head
    (lib.replaceString "inherit nixpkgs;" ''inherit nixpkgs; modules = [ (blixard + "/checks/patient.nix") ];'')
    # The scenario pings this address, which stands for the internet but is private.
    (lib.replaceString "site = {" ''site = { blixard.vm.network.allowTo = [ "10.77.0.254" ];'')
  ];
  profiles = ''
    outputs = { self, nixpkgs, blixard }: {
      microvms = blixard.lib.mkMicrovms { inherit nixpkgs; modules = [ (blixard + "/checks/patient.nix") ]; }
        (import (blixard + "/checks/harness/guests.nix") blixard.vmProfiles);
    };
  '';

  flakeOf =
    outputs:
    pkgs.writeTextDir "flake.nix" ''
      {
      ${import ./flake-inputs.nix inputs}
      ${outputs}
      }
    '';
  outputsOf =
    text:
    lib.fix (
      self:
      (import (builtins.toFile "outputs.nix" "{ ${text} }")).outputs {
        inherit nixpkgs blixard;
        self = self // {
          inherit (blixard) outPath;
        };
      }
    );

  host =
    name: address: own:
    (lib.nixosSystem {
      inherit system;
      modules = [
        blixard.nixosModules.blixard
        ../../templates/default/blixard.nix
        ./container.nix
        own
        {
          networking.hostName = name;
          networking.interfaces.eth1.ipv4.addresses = [
            {
              inherit address;
              prefixLength = 24;
            }
          ];
          services.blixard = {
            openFirewall = true;
            settings.cluster.listen = "${address}:7440";
            settings.node.labels = { inherit name; };
          };
          system.stateVersion = lib.trivial.release;
        }
      ];
    }).config.system.build.containerInit;
in
(outputsOf example).microvms
// (outputsOf profiles).microvms
// {
  example = flakeOf example;
  profiles = flakeOf profiles;
  # The host builds the app for its own copy of the flake. This one only provides the build's inputs.
  app = pkgs.writeText "app" (outputsOf example).apps.${system}.deploy.program;

  alpha = host "alpha" "10.77.0.1" { services.blixard.ingress.enable = true; };
  beta = host "beta" "10.77.0.2" {
    networking.nftables.enable = true;
    networking.firewall.filterForward = true;
    # Only alpha has the guests' closures, so this host must import them into its read-only store.
    services.blixard.roles = [
      "server"
      "host"
    ];
  };
  gamma = host "gamma" "10.77.0.3" {
    networking.nftables.enable = true;
    services.firewalld.enable = true;
    services.blixard.roles = [
      "server"
      "host"
    ];
  };

  control =
    (lib.nixosSystem {
      inherit system;
      modules = [
        microvm.nixosModules.microvm
        ./control.nix
      ];
    }).config.microvm.declaredRunner;
}
