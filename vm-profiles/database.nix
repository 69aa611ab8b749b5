# PostgreSQL on a local volume. The VM always runs on the host that has the volume, or waits for it. Each entry
# of `databases` has a user who may log in from other VMs. For hourly backups, add:
#
#   blixard.vm.backup.to = "offsite";
#   blixard.vm.backup.schedule.cron = "0 * * * *";
#   blixard.vm.backup.keep = { hourly = 24; daily = 14; };
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.blixard.profiles.database;
  # A check by port is refused while a cluster's network is off, so only a guest that declares the port gets one. A
  # task cannot have health checks.
  servesCluster =
    lib.any (one: one.port == 5432) (lib.attrValues config.blixard.vm.ports)
    && config.blixard.vm.kind != "task";
  isChecked = cfg.address != null || (servesCluster && config.services.postgresql.enableTCPIP);
  target = if cfg.address == null then { port = 5432; } else { address = "${cfg.address}:5432"; };
  dataMount = "/var/lib/postgresql";
  stateMounts = import ../modules/guest/state/mounts.nix { inherit config lib; };
in
{
  imports = [
    ./minimal.nix
    ./database/users.nix
  ];

  options.blixard.profiles.database = {
    volumeKind = lib.mkOption {
      type = lib.types.enum [
        "local"
        "rbd"
      ];
      default = "local";
      description = "Where the data is: on the disk of the VM's host, or in Ceph.";
    };
    sizeMib = lib.mkOption {
      type = (import ../modules/units.nix { inherit lib; }).size lib.types.ints.positive;
      default = 4096;
      description = "The size of the volume.";
    };
    address = lib.mkOption {
      type = lib.types.nullOr lib.types.str;
      default = null;
      description = "A static IPv4 address for a guest that has its own `blixard.vm.interfaces`. The health check connects to it. Leave it null on the cluster network. A guest with neither has no network check.";
    };
  };

  config = {
    warnings =
      lib.optional (cfg.address != null && config.blixard.vm.network.mode == "cluster")
        "blixard.profiles.database.address: ${config.networking.hostName} gets its address from the cluster network, so the health check cannot reach ${cfg.address}; remove the option, or set blixard.vm.interfaces.";
    blixard.vm = {
      memory = lib.mkDefault 1024;
      volumes = [
        {
          name = "postgresql";
          inherit (cfg) sizeMib;
          kind = cfg.volumeKind;
          mountPoint = dataMount;
        }
      ];
      health.checks = lib.optional isChecked (target // { kind = "tcp"; });
    };
    # The state version would select PostgreSQL's major version, which this profile pins. Other state still needs it.
    system.stateVersion = lib.mkIf (lib.catAttrs "mountPoint" stateMounts == [ dataMount ]) (
      lib.mkOverride 1400 lib.trivial.release
    );
    # NixOS gives the user postgres a fixed uid.
    blixard.vm.volumesWithFixedOwners = [ "postgresql" ];
    services.postgresql = {
      enable = true;
      # The data belongs to one major version, so a nixpkgs update must not change it; use `pg_upgrade`. nixpkgs sets
      # its own default with `mkDefault`.
      package = lib.mkOverride 900 pkgs.postgresql_17;
      enableTCPIP = lib.mkDefault (cfg.address != null || servesCluster);
    };
    # On the cluster network, the guest module opens the port of the check.
    networking.firewall.allowedTCPPorts = lib.mkIf (cfg.address != null) [ 5432 ];
    # In addition to the DHCP address, which comes with the gateway and the DNS servers.
    systemd.network.networks."20-wired".address = lib.mkIf (cfg.address != null) [
      "${cfg.address}/24"
    ];
  };
}
