# The bridge that taps are put on.
{ config, lib, ... }:
let
  cfg = config.services.blixard;
  inherit (cfg) bridge;

  # Of the first IPv4 network on it, microVMs are given the upper half: half as many addresses as it has.
  first = lib.findFirst (lib.hasInfix ".") "" bridge.addresses;
  bits = 31 - lib.toInt (lib.last (lib.splitString "/" first));
  half = lib.foldl' (product: _: product * 2) 1 (lib.range 1 bits);

  # Whether networkd has no interface but the bridge.
  isAllThereIs = config.networking.networkmanager.enable && bridge.uplinks == [ ];
in
{
  config = lib.mkIf (cfg.enable && bridge.enable) {
    # Two that configure interfaces would take them from each other, and scripts know nothing of a bridge of networkd's.
    networking.useNetworkd = lib.mkDefault true;
    services.blixard.settings.host.bridge = lib.mkDefault bridge.name;

    networking.nat = lib.mkIf bridge.nat {
      enable = true;
      internalInterfaces = [ bridge.name ];
    };
    # Whoever asks for an address.
    networking.firewall.interfaces = lib.mkIf bridge.nat { ${bridge.name}.allowedUDPPorts = [ 67 ]; };

    # Who else configures interfaces leaves these alone.
    networking.networkmanager.unmanaged = map (name: "interface-name:${name}") (
      [ bridge.name ] ++ bridge.uplinks
    );

    systemd.network = {
      enable = true;
      # Nobody is online by the bridge: whoever waited for that would wait in vain at each boot. NetworkManager has a unit of its own to
      # wait for.
      wait-online.enable = lib.mkIf isAllThereIs (lib.mkDefault false);
      netdevs."30-${bridge.name}".netdevConfig = {
        Name = bridge.name;
        Kind = "bridge";
      };
      networks = {
        "30-${bridge.name}" = {
          matchConfig.Name = bridge.name;
          address = bridge.addresses;
          gateway = lib.optional (bridge.gateway != null) bridge.gateway;
          networkConfig = {
            DHCP = if bridge.addresses == [ ] && bridge.uplinks != [ ] then "yes" else "no";
            DHCPServer = bridge.nat;
            # A bridge without a port that is up is no reason to wait at boot.
            ConfigureWithoutCarrier = true;
          };
          # As many as there are from there on.
          dhcpServerConfig = lib.mkIf bridge.nat { PoolOffset = half; };
          # With uplinks it has the machine's address, which mounts of the network wait for.
          linkConfig.RequiredForOnline = if bridge.uplinks == [ ] then "no" else "routable";
        };
      }
      // lib.listToAttrs (
        map (uplink: {
          name = "30-${bridge.name}-${uplink}";
          value = {
            matchConfig.Name = uplink;
            networkConfig.Bridge = bridge.name;
          };
        }) bridge.uplinks
      );
    };
  };
}
