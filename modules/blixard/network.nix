# The system settings that the cluster network needs on a host. The daemon creates the links, routes and nftables rules.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.blixard;
  inherit (config.networking) firewall nat nftables;

  # One veth per VM, and the tunnel to the other hosts.
  links = [
    "bx*"
    "blixard-wg"
  ];
  # DNS queries to the gateway are redirected to this port.
  dnsPort = 7453;
  tunnelPort = lib.defaultTo 7441 cfg.settings.network.port;
  # With `br_netfilter`, which Docker may load, a bridge's packets pass the rules for forwarding.
  bridge = cfg.settings.host.bridge or null;
  # A bridge that the host masquerades for also needs its way out. Any other may have a LAN, which Docker must still filter.
  bridgeMatches =
    if bridge == null then
      [ ]
    else if nat.enable && lib.elem bridge nat.internalInterfaces then
      [
        "-i ${bridge}"
        "-o ${bridge} -m conntrack --ctstate RELATED,ESTABLISHED,DNAT"
      ]
    else
      [ "-i ${bridge} -o ${bridge}" ];
  onBridge = lib.concatMapStrings (match: " ${lib.escapeShellArg match}") bridgeMatches;

  isOn =
    value:
    lib.elem value [
      true
      1
      "1"
      "yes"
    ];
  isRouter = lib.any isOn [
    (config.boot.kernel.sysctl."net.ipv4.conf.all.forwarding" or null)
    (config.boot.kernel.sysctl."net.ipv4.ip_forward" or null)
    (config.systemd.network.config.networkConfig.IPv4Forwarding or null)
  ];

  programs = [
    pkgs.nftables
    # For `sysctl`.
    pkgs.procps
    pkgs.wireguard-tools
    pkgs.wireguard-go
  ];
in
{
  config = lib.mkIf (cfg.enable && lib.elem "host" cfg.roles) {
    warnings =
      lib.optional (nftables.enable && nftables.flushRuleset)
        "networking.nftables.flushRuleset: reloading the firewall deletes Blixard's table, which isolates VMs and publishes their ports; set this option to false.";

    # Transient units find their programs in the system's PATH.
    environment.systemPackages = programs ++ [ pkgs.iproute2 ];
    systemd.services.blixardd.path = programs;

    # The daemon turns forwarding on, but a switch would restore the default of NixOS, which is set with `mkDefault`.
    boot.kernel.sysctl."net.ipv4.conf.all.forwarding" = lib.mkOverride 900 null;
    services.blixard.settings.network.forward_all = lib.mkDefault isRouter;

    # The reverse-path filter needs no exception: each VM's address is routed through the link that its packets arrive on.
    networking.firewall = lib.mkMerge [
      (lib.mkIf (cfg.openFirewall && cfg.settings.cluster.listen != null) {
        allowedUDPPorts = [ tunnelPort ];
      })
      # The iptables backend does not filter forwarded packets.
      (lib.mkIf (firewall.backend == "iptables") {
        interfaces."bx+" = {
          allowedTCPPorts = [ dnsPort ];
          allowedUDPPorts = [ dnsPort ];
        };
      })
      # Blixard's own table filters what these rules accept. NixOS already forwards connections to published ports.
      (lib.mkIf (firewall.backend == "nftables") {
        extraInputRules = ''
          iifname "bx*" meta l4proto { tcp, udp } th dport ${toString dnsPort} accept
        '';
        extraForwardRules = lib.concatMapStrings (link: ''
          iifname "${link}" accept
          oifname "${link}" accept
        '') links;
      })
    ];

    services.blixard.firewalldZones.blixard = {
      interfaces = map (lib.replaceString "*" "+") links;
      tcpPorts = [ dnsPort ];
      udpPorts = [ dnsPort ];
      acceptsInbound = true;
    };

    # Docker can set the policy of forwarding to drop. It has this chain only if it manages iptables.
    systemd.services.blixard-docker-rules = lib.mkIf config.virtualisation.docker.enable {
      description = "Accept the packets of Blixard's VMs in Docker's firewall";
      wantedBy = [ "docker.service" ];
      partOf = [ "docker.service" ];
      after = [ "docker.service" ];
      path = [ pkgs.iptables ];
      serviceConfig = {
        Type = "oneshot";
        RemainAfterExit = true;
      };
      script = ''
        for tables in iptables ip6tables; do
          $tables --wait --list-rules DOCKER-USER >/dev/null 2>&1 || continue
          for match in "-i bx+" "-o bx+" "-i blixard-wg" "-o blixard-wg"${onBridge}; do
            # shellcheck disable=SC2086
            $tables --wait --check DOCKER-USER $match -j ACCEPT 2>/dev/null ||
              $tables --wait --insert DOCKER-USER $match -j ACCEPT
          done
        done
      '';
    };

    networking.dhcpcd.denyInterfaces = links;
    networking.networkmanager.unmanaged = map (link: "interface-name:${link}") links;
    # Has no effect unless systemd-networkd runs.
    systemd.network.networks."10-blixard" = {
      matchConfig.Name = toString links;
      linkConfig.Unmanaged = true;
    };
  };
}
