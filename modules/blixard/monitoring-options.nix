# The options for metrics, traces and the dashboard.
{ lib, ... }:
let
  inherit (lib) mkOption types;
  address = types.strMatching "([0-9.]+|[[][0-9a-fA-F:.]+]):[0-9]+" // {
    description = "IP address and port";
  };
in
{
  options.services.blixard = {
    metrics = {
      enable = lib.mkEnableOption "Prometheus metrics at `/metrics`, and service discovery at `/targets`";
      listen = mkOption {
        type = address;
        default = "[::]:9440";
        description = "Address on which the node serves metrics over plain HTTP. Use the same port on every node.";
      };
      tokenFile = mkOption {
        type = types.nullOr types.str;
        default = null;
        example = "/run/secrets/blixard-metrics";
        description = ''
          File with a token that Prometheus must present. Use the same token on every node. Give the path as a
          string: a Nix path would be copied to the world-readable store.
        '';
      };
      vmLabels = mkOption {
        type = types.listOf types.str;
        default = [ ];
        example = [ "team" ];
        description = "Keys of the VMs' labels that the metric `blixard_vm_labels` and the alerts about VMs carry, as `label_KEY`. Use the same list on every server.";
      };
      openFirewall = mkOption {
        type = types.bool;
        default = false;
        description = "Whether to open the port of the metrics in the firewall. The metrics show the VMs of all tenants.";
      };
    };

    tracing.endpoint = mkOption {
      type = types.nullOr types.str;
      default = null;
      example = "http://127.0.0.1:4317";
      description = "OpenTelemetry collector that receives the traces of deployments over OTLP/gRPC, without TLS. Disabled if null. Set it on every node.";
    };

    web = {
      enable = lib.mkEnableOption "the web dashboard on this server. `blixard ui` works without it";
      listen = mkOption {
        type = address;
        default = "127.0.0.1:7480";
        description = "Address on which the server serves the dashboard over plain HTTP, for a reverse proxy that adds TLS. The firewall is not opened.";
      };
      url = mkOption {
        type = types.nullOr types.str;
        default = null;
        example = "https://blixard.example.org";
        description = "Origin at which browsers reach the dashboard. Required behind a reverse proxy, and if `listen` is not a loopback address.";
      };
    };
  };
}
