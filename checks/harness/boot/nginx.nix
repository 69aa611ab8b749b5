# The guest that each side of `bench boot` runs.
{ lib, ... }:
{
  services.nginx = {
    enable = true;
    virtualHosts.default.locations."/".return = "200 booted";
  };
  networking.firewall.allowedTCPPorts = [ 80 ];
  system.stateVersion = lib.trivial.release;
}
