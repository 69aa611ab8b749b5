# Deploys a plain microvm.nix flake, which does not refer to Blixard.
{
  blixard,
  infra,
  pkgs,
  ...
}:
let
  inherit (blixard.inputs) nixpkgs microvm;
  flake = pkgs.writeTextDir "flake.nix" ''
    {
      inputs.nixpkgs.url = "path:${nixpkgs}";
      inputs.microvm.url = "path:${microvm}";
      inputs.microvm.inputs.nixpkgs.follows = "nixpkgs";
      inputs.microvm.inputs.spectrum.follows = "nixpkgs";
      outputs = { self, nixpkgs, microvm }: {
        nixosConfigurations.web = nixpkgs.lib.nixosSystem {
          system = "${pkgs.stdenv.hostPlatform.system}";
          modules = [ microvm.nixosModules.microvm (${builtins.readFile ../../emulated.nix}) (${builtins.readFile ./guest.nix}) ];
        };
        nixosConfigurations.broken = throw "an unselected configuration was evaluated";
      };
    }
  '';
  inherit (import ../../../modules/guest/from-microvm.nix) withSafeVolumes;
  # The same guest, built in advance so that its closure is in the test machine's store.
  web = withSafeVolumes plain;
  plain = nixpkgs.lib.nixosSystem {
    inherit (pkgs.stdenv.hostPlatform) system;
    modules = [
      microvm.nixosModules.microvm
      ../../emulated.nix
      ./guest.nix
    ];
  };
in
{
  nodes.machine = {
    imports = [
      ../host.nix
      blixard.nixosModules.blixard
    ];
    virtualisation.additionalPaths = infra.sources ++ [ web.config.microvm.declaredRunner ];
    services.blixard.settings.host.image_directories = [ "/nix/persist" ];
    environment.systemPackages = [ pkgs.e2fsprogs ];
    environment.etc."infra/flake.nix".source = "${flake}/flake.nix";
  };
}
