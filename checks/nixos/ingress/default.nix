# Serves a guest's domains with HAProxy on a floating address, with a certificate that lego orders from pebble.
{ blixard, infra, ... }:
let
  policy = ''
    blixard.cluster = blixard.lib.mkCluster {
      ingress.acme = {
        email = "ops@example.test";
        acceptTerms = true;
        server = "https://localhost:14000/dir";
        caCertificate = builtins.readFile ./pebble.crt;
      };
    };
  '';
in
{
  nodes.machine =
    { pkgs, ... }:
    {
      imports = [
        ../host.nix
        blixard.nixosModules.blixard
      ];
      services.blixard.ingress = {
        enable = true;
        accessLog = true;
        floating = {
          address = "10.80.0.50";
          interface = "lan0";
        };
      };
      networking.hosts."10.80.0.50" = [ "wiki.example.test" ];
      environment.systemPackages = [
        pkgs.openssl
        pkgs.pebble
      ];
      virtualisation.additionalPaths =
        infra.sources
        ++ infra.runners { web = import ./guest.nix blixard; }
        ++ infra.runners { web = import ./bridged.nix blixard; };
      environment.etc."infra/flake.nix".source =
        "${infra.flakeWith policy ''{ web = import (blixard + "/checks/nixos/ingress/guest.nix") blixard; }''}/flake.nix";
    };
}
