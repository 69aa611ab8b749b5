# A web server: nginx on port 80, with an HTTP health check. Set the address to check:
#
#   imports = [ blixard.vmProfiles.web ];
#   blixard.profiles.web.address = "10.0.0.2";
#   blixard.vm.interfaces = [ { kind = "tap"; id = "vm-web"; mac = "02:00:00:00:00:02"; } ];
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.blixard.profiles.web;
in
{
  imports = [ ./minimal.nix ];

  options.blixard.profiles.web = {
    address = lib.mkOption {
      type = lib.types.nullOr lib.types.str;
      default = null;
      example = "10.0.0.2";
      description = "The guest's static IPv4 address on the host's bridge, which the health check connects to. If null, there is no health check.";
    };
    root = lib.mkOption {
      type = lib.types.path;
      default = pkgs.writeTextDir "index.html" "<!DOCTYPE html><title>It works</title><p>A microVM of Blixard.</p>\n";
      defaultText = lib.literalMD "a placeholder page";
      description = "Document root of the web server.";
    };
  };

  config = {
    blixard.vm.health.checks = lib.optional (cfg.address != null) {
      kind = "http";
      address = "${cfg.address}:80";
      path = "/healthz";
    };
    services.nginx = {
      enable = true;
      virtualHosts.default = {
        default = true;
        root = lib.mkDefault cfg.root;
        locations."= /healthz".return = "200 healthy";
      };
    };
    networking.firewall.allowedTCPPorts = [ 80 ];
    # In addition to the DHCP address, which comes with the gateway and the DNS servers.
    systemd.network.networks."20-wired".address = lib.mkIf (cfg.address != null) [
      "${cfg.address}/24"
    ];
  };
}
