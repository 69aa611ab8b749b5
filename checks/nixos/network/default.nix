# Deploys a guest that has no address in its configuration, and reaches it through a published port.
{
  blixard,
  infra,
  lib,
  ...
}:
let
  web = {
    imports = [ blixard.vmProfiles.web ];
    blixard.vm.network = { ipv6 = true; lans.iot = { }; allowTo = [ "2001:db8::/64" ]; };
    blixard.vm.ports.http = {
      port = 80;
      publish = 8080;
    };
    blixard.vm.health.checks = [
      {
        kind = "tcp";
        port = 80;
      }
    ];
  };
in
{
  nodes.machine = {
    imports = [
      ../host.nix
      blixard.nixosModules.blixard
    ];
    # The other tests have the default backend, iptables.
    services.firewalld.enable = true;
    networking.nftables.enable = true;
    services.blixard.bridge.enable = lib.mkForce false;
    services.blixard.settings.network.lans.iot = "lan0";
    services.blixard.settings.network.restricted_ports = [ 123 ];
    virtualisation.additionalPaths = infra.sources ++ infra.runners { inherit web; client = import ./client.nix blixard; };
    environment.etc."infra/flake.nix".source = "${infra.flake ''
      {
        client = import (blixard + "/checks/nixos/network/client.nix") blixard;
        web = {
          imports = [ blixard.vmProfiles.web ];
          blixard.vm.network = { ipv6 = true; lans.iot = { }; allowTo = [ "2001:db8::/64" ]; };
          blixard.vm.ports.http = { port = 80; publish = 8080; };
          blixard.vm.health.checks = [ { kind = "tcp"; port = 80; } ];
        };
      }
    ''}/flake.nix";
  };
}
