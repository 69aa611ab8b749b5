# What Blixard adds to each machine.
{ config, lib, ... }:
{
  services.blixard = {
    enable = true;
    openFirewall = true;
    # A new host name counts only from the next boot on; until then, installed machines are all called `nixos`.
    settings.node.name = config.networking.hostName;
    settings.cluster = {
      listen = "[::]:7440";
      # A name of this machine that the others know, or an address. If no DNS knows the names, set on each machine:
      # networking.hosts = { "192.168.1.11" = [ "alpha" ]; … };
      advertise = "${config.networking.hostName}:7440";
    };
    bridge = lib.mkIf (lib.elem "host" config.services.blixard.roles) {
      enable = true;
      # The machine's wired interface, as `ip link` names it. The machine gets another address by DHCP when this is switched on: do
      # it at the console, or give it the one that it has with `addresses` and `gateway`.
      uplinks = [ "eno1" ];
    };
  };
  # `nix run .#deploy` needs them.
  nix.settings.experimental-features = [
    "nix-command"
    "flakes"
  ];
}
