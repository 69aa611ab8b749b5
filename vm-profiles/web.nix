# A web server: nginx on port 80, with an HTTP health check. To reach it on port 8080 of every host:
#
#   imports = [ blixard.vmProfiles.web ];
#   blixard.vm.ports.http = { port = 80; publish = 8080; };
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.blixard.profiles.web;
  # A check by port is refused while a cluster's network is off, so only a guest that declares the port gets one. A
  # task cannot have health checks.
  servesCluster =
    lib.any (one: one.port == 80) (lib.attrValues config.blixard.vm.ports)
    && config.blixard.vm.kind != "task";
  target = if cfg.address == null then { port = 80; } else { address = "${cfg.address}:80"; };
in
{
  imports = [ ./minimal.nix ];

  options.blixard.profiles.web = {
    address = lib.mkOption {
      type = lib.types.nullOr lib.types.str;
      default = null;
      description = "A static IPv4 address for a guest that has its own `blixard.vm.interfaces`. The health check connects to it. Leave it null on the cluster network. A guest with neither has no network check.";
    };
    root = lib.mkOption {
      type = lib.types.path;
      default = pkgs.writeTextDir "index.html" "<!DOCTYPE html><title>It works</title><p>A microVM of Blixard.</p>\n";
      defaultText = lib.literalMD "a placeholder page";
      description = "Document root of the web server.";
    };
  };

  config = {
    warnings =
      lib.optional (cfg.address != null && config.blixard.vm.network.mode == "cluster")
        "blixard.profiles.web.address: ${config.networking.hostName} gets its address from the cluster network, so the health check cannot reach ${cfg.address}; remove the option, or set blixard.vm.interfaces.";
    blixard.vm.health.checks = lib.optional (cfg.address != null || servesCluster) (
      target
      // {
        kind = "http";
        path = "/healthz";
      }
    );
    services.nginx = {
      enable = true;
      virtualHosts.default = {
        default = true;
        root = lib.mkDefault cfg.root;
        locations."= /healthz".return = "200 healthy";
      };
    };
    # The guest module opens a port with such a sign-in only on the cluster network.
    networking.firewall.allowedTCPPorts = lib.mkIf (
      !lib.any (port: port.port == 80 && port.auth.allowOtherInterfaces or false) (lib.attrValues config.blixard.vm.ports)
    ) [ 80 ];
    # In addition to the DHCP address, which comes with the gateway and the DNS servers.
    systemd.network.networks."20-wired".address = lib.mkIf (cfg.address != null) [
      "${cfg.address}/24"
    ];
  };
}
