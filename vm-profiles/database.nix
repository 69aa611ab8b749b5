# PostgreSQL on a local volume. The VM always runs on the host that has the volume, or waits for it. Set
# `services.postgresql.authentication` to allow remote logins.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.blixard.profiles.database;
in
{
  imports = [ ./minimal.nix ];

  options.blixard.profiles.database = {
    sizeMib = lib.mkOption {
      type = (import ../modules/units.nix { inherit lib; }).size lib.types.ints.positive;
      default = 4096;
      description = "The size of the volume.";
    };
    address = lib.mkOption {
      type = lib.types.nullOr lib.types.str;
      default = null;
      example = "10.0.0.3";
      description = "The guest's static IPv4 address on the host's bridge, which the health check connects to. If null, there is no health check.";
    };
  };

  config = {
    blixard.vm = {
      memory = lib.mkDefault 1024;
      # Leave time for the final checkpoint.
      stopTimeoutMs = lib.mkDefault 120000;
      volumes = [
        {
          name = "postgresql";
          inherit (cfg) sizeMib;
          mountPoint = "/var/lib/postgresql";
        }
      ];
      health.checks = lib.optional (cfg.address != null) {
        kind = "tcp";
        address = "${cfg.address}:5432";
      };
    };
    # NixOS gives the user postgres a fixed uid.
    blixard.profiles.minimal.volumesWithFixedOwners = [ "postgresql" ];
    services.postgresql = {
      enable = true;
      # The data belongs to one major version, so a nixpkgs update must not change it; use `pg_upgrade`. nixpkgs sets
      # its own default with `mkDefault`.
      package = lib.mkOverride 900 pkgs.postgresql_17;
      enableTCPIP = lib.mkDefault (cfg.address != null);
    };
    networking.firewall.allowedTCPPorts = lib.mkIf (cfg.address != null) [ 5432 ];
    # In addition to the DHCP address, which comes with the gateway and the DNS servers.
    systemd.network.networks."20-wired".address = lib.mkIf (cfg.address != null) [
      "${cfg.address}/24"
    ];
  };
}
