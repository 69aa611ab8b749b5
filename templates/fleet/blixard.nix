# The Blixard configuration of every node.
{ config, lib, ... }:
{
  services.blixard = {
    enable = true;
    openFirewall = true;
    # A new host name takes effect only at the next boot. Until then, every new machine is called `nixos`.
    settings.node.name = config.networking.hostName;
    settings.cluster = {
      listen = "[::]:7440";
      # A name or address that the other nodes can reach. Without DNS, set this on each machine:
      # networking.hosts = { "192.168.1.11" = [ "alpha" ]; … };
      advertise = "${config.networking.hostName}:7440";
    };
    bridge = lib.mkIf (lib.elem "host" config.services.blixard.roles) {
      enable = true;
      # The machine's wired interface, as `ip link` names it. The bridge gets a different DHCP address, so switch at the
      # console, or keep the address with `addresses` and `gateway`.
      uplinks = [ "eno1" ];
    };
  };
  # Required by `nix run .#deploy`.
  nix.settings.experimental-features = [
    "nix-command"
    "flakes"
  ];
}
