{
  description = "Deploys NixOS microVMs from a Nix flake to one machine or a cluster";

  inputs = {
    nixpkgs.url = "github:nixos/nixpkgs/nixos-unstable";
    microvm.url = "github:microvm-nix/microvm.nix";
    microvm.inputs.nixpkgs.follows = "nixpkgs";
    # Only microvm.nix's overlay for graphics reads this input. Without this line it is cloned from spectrum-os.org.
    microvm.inputs.spectrum.follows = "nixpkgs";
  };

  outputs =
    {
      self,
      nixpkgs,
      microvm,
    }:
    let
      inherit (nixpkgs) lib;
      systems = [
        "x86_64-linux"
        "aarch64-linux"
      ];
      # The client also runs on the macOS systems that this version of nixpkgs supports.
      clientSystems = systems ++ lib.filter (lib.hasSuffix "-darwin") lib.systems.flakeExposed;
      forEach = of: lib.genAttrs systems (system: of nixpkgs.legacyPackages.${system} system);
    in
    {
      lib = import ./nix/lib.nix { inherit nixpkgs self clientSystems; };
      overlays.default = final: _: { blixard = final.callPackage ./nix/package.nix { source = self; }; };

      packages = lib.genAttrs clientSystems (
        system:
        import ./nix/packages.nix {
          inherit self;
          pkgs = nixpkgs.legacyPackages.${system};
          isNodeSystem = lib.elem system systems;
        }
      );

      nixosModules = {
        default = self.nixosModules.blixard;
        # The module for a cluster node.
        blixard =
          { pkgs, ... }:
          {
            # Lets the module system deduplicate repeated imports.
            key = "blixard#nixosModules.blixard";
            imports = [ ./modules/blixard ];
            services.blixard.package = lib.mkDefault (
              pkgs.blixard or self.packages.${pkgs.stdenv.hostPlatform.system}.blixard
            );
          };
        # The module for a guest.
        guest.imports = [
          microvm.nixosModules.microvm
          ./modules/guest
        ];
      };
      vmProfiles = lib.genAttrs [
        "minimal"
        "lean"
        "web"
        "database"
        "worker"
        "builder"
      ] (name: ./vm-profiles + "/${name}.nix");

      # The VMs that `nix run .#deploy` deploys.
      microvms = self.lib.mkMicrovms { } { hello = self.vmProfiles.minimal; };
      apps = lib.recursiveUpdate (self.lib.deployApps self) (
        forEach (
          pkgs: _: {
            demo = import ./nix/demo.nix { inherit pkgs self; };
            selftest = {
              type = "app";
              program = lib.getExe (import ./nix/selftest { inherit pkgs; blixard = self; });
              meta.description = "Check a cluster with throwaway guests";
            };
          }
        )
      );

      templates = {
        default = {
          path = ./templates/default;
          description = "One VM on one node";
        };
        app = {
          path = ./templates/app;
          description = "An application with a database and a test, without a host";
        };
        fleet = {
          path = ./templates/fleet;
          description = "A cluster of three nodes, and its VMs";
        };
        plain-microvm-nix = {
          path = ./templates/plain-microvm-nix;
          description = "Unmodified microvm.nix guests, deployed by Blixard";
        };
      };

      devShells = forEach (pkgs: _: { default = import ./nix/shell.nix { inherit pkgs; }; });
      formatter = forEach (pkgs: _: pkgs.nixfmt-tree);
      checks = forEach (pkgs: system: import ./checks { inherit pkgs self system; });
    };
}
