# The smallest guest. It boots and logs to its console. The other profiles import it.
{ lib, ... }:
{
  # Guests are not used interactively, so leave out the manuals.
  documentation.enable = lib.mkDefault false;

  # Configure every Ethernet interface with DHCP.
  networking.useNetworkd = lib.mkDefault true;
  systemd.network.networks."20-wired" = {
    matchConfig.Type = "ether";
    # Excludes virtual interfaces, such as the veth pairs of Docker and Podman.
    matchConfig.Kind = lib.mkDefault "!*";
    networkConfig.DHCP = lib.mkDefault "yes";
  };
}
