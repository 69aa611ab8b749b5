# The Blixard configuration of every node.
{ config, ... }:
{
  services.blixard = {
    enable = true;
    openFirewall = true;
    # A new host name takes effect only at the next boot. Until then, every new machine is called `nixos`.
    settings.node.name = config.networking.hostName;
    settings.cluster = {
      listen = "[::]:7440";
      # A name that the other nodes can resolve. Without DNS, list the nodes in `networking.hosts`.
      advertise = "${config.networking.hostName}:7440";
    };
  };
  # Required by `nix run .#deploy`.
  nix.settings.experimental-features = [
    "nix-command"
    "flakes"
  ];
}
