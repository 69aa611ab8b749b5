# The bridge for the tap interfaces of VMs.
{ config, lib, ... }:
let
  cfg = config.services.blixard;
  inherit (cfg) bridge;

  # The DHCP pool is the upper half of the bridge's first IPv4 network.
  first = lib.findFirst (lib.hasInfix ".") "" bridge.addresses;
  bits = 31 - lib.toInt (lib.last (lib.splitString "/" first));
  half = lib.foldl' (product: _: product * 2) 1 (lib.range 1 bits);

  # Whether the bridge is the only interface that networkd manages.
  isOnlyInterface = config.networking.networkmanager.enable && bridge.uplinks == [ ];
in
{
  config = lib.mkIf (cfg.enable && bridge.enable) {
    # The scripted backend would compete with networkd for interfaces, including this bridge.
    networking.useNetworkd = lib.mkDefault true;
    services.blixard.settings.host.bridge = lib.mkDefault bridge.name;

    networking.nat = lib.mkIf bridge.nat {
      enable = true;
      internalInterfaces = [ bridge.name ];
    };
    # DHCP requests from guests.
    networking.firewall.interfaces = lib.mkIf bridge.nat { ${bridge.name}.allowedUDPPorts = [ 67 ]; };

    # Keep NetworkManager away from these interfaces.
    networking.networkmanager.unmanaged = map (name: "interface-name:${name}") (
      [ bridge.name ] ++ bridge.uplinks
    );

    systemd.network = {
      enable = true;
      # The bridge never brings the machine online, so this unit would time out at every boot. NetworkManager has its
      # own wait-online unit.
      wait-online.enable = lib.mkIf isOnlyInterface (lib.mkDefault false);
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
            # Configure the bridge before any of its ports is up.
            ConfigureWithoutCarrier = true;
          };
          # The pool runs from this offset to the end of the network.
          dhcpServerConfig = lib.mkIf bridge.nat { PoolOffset = half; };
          # With uplinks, the bridge has the machine's address, which network mounts wait for.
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
