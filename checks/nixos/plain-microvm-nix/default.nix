# Deploys a plain microvm.nix flake, which does not refer to Blixard.
{
  blixard,
  infra,
  pkgs,
  ...
}:
let
  inherit (blixard.inputs) nixpkgs microvm;
  guest = ''
    {
      networking.hostName = "web";
      microvm = {
        mem = 768;
        interfaces = [ { type = "tap"; id = "vm-web"; mac = "02:00:00:00:00:02"; } ];
        volumes = [ { image = "./data.img"; mountPoint = "/srv"; size = 64; } ];
        shares = [ { tag = "ro-store"; source = "/nix/store"; mountPoint = "/nix/.ro-store"; } ];
      };
      systemd.network.enable = true;
      systemd.network.networks."20-wired" = { matchConfig.Type = "ether"; address = [ "10.79.0.2/24" ]; };
      services.nginx.enable = true;
      services.nginx.virtualHosts.default.root = "/srv";
      networking.firewall.allowedTCPPorts = [ 80 ];
    }
  '';
  flake = pkgs.writeTextDir "flake.nix" ''
    {
      inputs.nixpkgs.url = "path:${nixpkgs}";
      inputs.microvm.url = "path:${microvm}";
      inputs.microvm.inputs.nixpkgs.follows = "nixpkgs";
      inputs.microvm.inputs.spectrum.follows = "nixpkgs";
      outputs = { self, nixpkgs, microvm }: {
        nixosConfigurations.web = nixpkgs.lib.nixosSystem {
          system = "${pkgs.stdenv.hostPlatform.system}";
          modules = [ microvm.nixosModules.microvm (${builtins.readFile ../../emulated.nix}) ${guest} ];
        };
        nixosConfigurations.broken = throw "an unselected configuration was evaluated";
      };
    }
  '';
  # The same guest, built in advance so that its closure is in the test machine's store.
  web = nixpkgs.lib.nixosSystem {
    inherit (pkgs.stdenv.hostPlatform) system;
    modules = [
      microvm.nixosModules.microvm
      ../../emulated.nix
      (import (builtins.toFile "web.nix" guest))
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
    environment.systemPackages = [ pkgs.e2fsprogs ];
    environment.etc."infra/flake.nix".source = "${flake}/flake.nix";
  };
}
