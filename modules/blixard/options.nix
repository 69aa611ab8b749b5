# The options `services.blixard`. Every key of blixardd.toml can be set; the ones declared here have a type.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  inherit (lib) mkOption types;
  inherit (import ../units.nix { inherit lib; }) duration size;
  cfg = config.services.blixard;
  inherit (cfg) bridge;
  toml = pkgs.formats.toml { };
  role = types.enum [
    "server"
    "host"
    "builder"
  ];
  profile = types.enum [
    "fast"
    "default"
    "relaxed"
  ];
  # The hypervisors that a spec can name.
  hypervisor = types.enum (lib.importJSON ../../docs/reference/spec-v1.schema.json)."$defs".Hypervisor.enum;

  # As in /sys/bus/pci/devices.
  pciAddress = types.strMatching "[0-9a-f]{4}:[0-9a-f]{2}:[0-9a-f]{2}[.][0-9a-f]";

  # A table of blixardd.toml.
  table =
    options:
    mkOption {
      default = { };
      description = "A table of blixardd.toml; docs/reference/blixardd.toml describes every key.";
      type = types.submodule {
        freeformType = toml.type;
        inherit options;
      };
    };
  # An optional key, which is omitted from the file if null.
  key =
    type: description:
    mkOption {
      type = types.nullOr type;
      default = null;
      inherit description;
    };
in
{
  imports = [ ./monitoring-options.nix ];

  options.services.blixard = {
    enable = lib.mkEnableOption "Blixard, which deploys VMs from a Nix flake";

    package = mkOption {
      type = types.package;
      default = pkgs.blixard;
      defaultText = lib.literalMD "`pkgs.blixard` if an overlay defines it, otherwise the flake's own package";
      description = "The Blixard package.";
    };

    roles = mkOption {
      type = types.nonEmptyListOf role;
      default = [
        "server"
        "host"
        "builder"
      ];
      description = ''
        Roles of this node. A `server` stores the Raft log and serves the API, and can be a very small machine. A `host`
        runs VMs. A `builder` evaluates and builds flakes, and must also be a server. Three or five servers can serve a
        few hundred hosts.
      '';
    };

    join.tokenFile = mkOption {
      type = types.nullOr types.str;
      default = null;
      example = "/run/secrets/blixard-token";
      description = ''
        File with a join token from `blixard cluster token create`. It is not read after the node has joined. Without
        it, the node starts its own cluster. Give the path as a string: a Nix path would be copied to the world-readable
        store.
      '';
    };

    fencing.profile = mkOption {
      type = types.nullOr profile;
      default = null;
      example = "relaxed";
      description = ''
        Preset of lease timings. It sets how long a partitioned host may run its VMs, when they are started elsewhere,
        and the election timeout. Use the same profile on every server.
      '';
    };

    settings = mkOption {
      default = { };
      example = {
        cluster = {
          listen = "[::]:7440";
          advertise = "alpha.example.org:7440";
        };
        evaluation.memory_max_mib = "8GiB";
      };
      description = "blixardd.toml. Unset keys have the defaults that docs/reference/blixardd.toml shows. An unknown key or an invalid value fails the build of the system, unless it is cross-compiled.";
      type = types.submodule {
        freeformType = toml.type;
        options = {
          node = table {
            name = key types.str "Node name: lower-case letters, digits and `-`. Defaults to the host name.";
            roles = mkOption {
              type = types.listOf role;
              default = cfg.roles;
              defaultText = lib.literalExpression "config.services.blixard.roles";
              description = "Roles of this node. Set `services.blixard.roles` instead.";
            };
            labels = mkOption {
              type = types.attrsOf types.str;
              default = { };
              example = {
                zone = "a";
              };
              description = "Labels that the constraints and preferences of VMs can match. The prefix `blixard/` is reserved.";
            };
          };
          storage = table {
            data_dir = key types.str "Absolute path of the directory for the Raft log and the node's identity.";
            keep_generations = key (types.ints.between 1 10) "Number of generations that each VM keeps for rollbacks. 10 if null. Set the same value on every server.";
            gc_below_mib = key (size types.ints.unsigned) "Free space of the Nix store, in MiB, below which the node deletes the closures that Blixard no longer needs. 10 GiB if null; 0 turns this off.";
          };
          api = table {
            socket = key types.str "Absolute path of the Unix socket for local clients.";
            group = key types.str "Group whose members may use the socket, in addition to root.";
            listen = key types.str "Address on which a server accepts API tokens over TLS, such as `[::]:7443`. Disabled if null. Use the same port on every server.";
          };
          fencing = table {
            profile = mkOption {
              type = types.nullOr profile;
              default = cfg.fencing.profile;
              defaultText = lib.literalExpression "config.services.blixard.fencing.profile";
              description = "Preset that supplies the lease timings that are not set individually.";
            };
            heartbeat_ms = key (duration types.ints.positive) "Interval between a host's heartbeats, in milliseconds.";
            lease_ms = key (duration types.ints.positive) "How long a host may run its VMs after its last acknowledged heartbeat, in milliseconds.";
            grace_ms = key (duration types.ints.positive) "Time allowed for the kernel to kill all VMs after the lease expires, in milliseconds.";
            silence_ms = key (duration types.ints.positive) "Heartbeat timeout after which a host is declared lost and its VMs start elsewhere, in milliseconds.";
            tick_ms = key (duration types.ints.positive) "Interval at which the leader checks for heartbeat timeouts, in milliseconds.";
            restart_lease_ms = key (duration types.ints.unsigned) "How long this host's VMs keep running after its daemon is stopped on purpose, in milliseconds. The host does not fail over meanwhile. 0 turns this off. If null, it is two minutes.";
          };
          cluster = table {
            listen = key types.str "Address to listen on for other nodes, such as `[::]:7440`. If null, the node accepts no cluster connections.";
            advertise = key types.str "Address that other nodes connect to, if it differs from `listen`.";
            peers = mkOption {
              type = types.attrsOf types.str;
              default = { };
              example = {
                beta = "10.0.0.12:7440";
              };
              description = "Addresses of other nodes by name, overriding the ones that the cluster has recorded. Use it when most servers have changed their addresses at once.";
            };
            hold_version = key types.ints.positive "The newest state machine version to which an existing cluster may switch. While it is that of the previous release, a rollback to that release still opens the data.";
            join_file = mkOption {
              type = types.nullOr types.str;
              default = cfg.join.tokenFile;
              defaultText = lib.literalExpression "config.services.blixard.join.tokenFile";
              description = "File to read the join token from.";
            };
          };
          transfer = table {
            fetch_bytes_per_s = key (duration types.ints.positive) "Limit on closure downloads from all nodes together, in bytes per second. Unlimited if null.";
            send_bytes_per_s = key (duration types.ints.positive) "Limit on closure uploads to all nodes together, in bytes per second. Unlimited if null.";
            peers_max = key (types.ints.between 1 16) "Maximum number of nodes that one closure is fetched from in parallel.";
            memory_max_mib = key (size (types.ints.between 2 4096)) "Memory for closure data in flight, in MiB. Each peer needs at least 2.";
            uploads_max = key (types.ints.between 1 256) "Maximum number of concurrent uploads to other nodes. Further ones wait.";
            uploads_per_node_max = key (types.ints.between 1 256) "Maximum number of concurrent uploads to one node.";
          };
          cache = table {
            listen = key types.str "Address of this node's Nix binary cache, such as `[::]:5000`. Disabled if null.";
            key_name = key types.str "Name of the key that the cache signs with.";
            token_file = key types.str "File with a token that clients of the cache must present. Give the path as a string.";
          };
          host = table {
            state_dir = key types.str "Absolute path of the directory for volumes and other persistent files of VMs.";
            runtime_dir = key types.str "Directory for the sockets of VMs, under /run.";
            cpu_overcommit = key types.ints.positive "Maximum number of vCPUs per CPU.";
            memory_reserve_mib = key (size types.ints.unsigned) "Memory that is not offered to VMs, in MiB. If null, it is 512 MiB or 3 %, whichever is more, and at most a quarter.";
            memory_overcommit_percent = key (types.ints.between 100 1000) "The memory that VMs may declare, as a percentage of what the reserve leaves. Above 100, a VM is killed if they all use it.";
            disk_mib = key (size types.ints.unsigned) "Disk space for volumes, in MiB. If null, the size of the file system of `state_dir`, less a reserve of 5 % or at least 2 GiB.";
            tenants = key (types.listOf types.str) "Tenants whose VMs this host accepts. All tenants if null or empty.";
            hypervisors = key (types.listOf hypervisor) "Hypervisors that this host accepts. All if null or empty. Blixard cannot run guests under `crosvm` yet.";
            ceph = key (types.attrsOf types.str) "The keys `pool`, `user`, `keyring` and `config` for volumes of the kind `rbd`. `services.blixard.ceph.enable` sets it, and adds the programs.";
            shared_volumes = mkOption {
              default = { };
              example = {
                media.path = "/dev/disk/by-id/media";
              };
              description = ''
                Volumes of the kind `shared` that this host can access, by name. Other hosts see the same storage.
                Blixard neither creates nor deletes them.
              '';
              type = types.attrsOf (
                types.submodule {
                  options = {
                    path = mkOption {
                      type = types.strMatching "/.*";
                      description = "Absolute path of the file or block device. If the file is created or replaced later, restart blixardd.";
                    };
                    fenced = mkOption {
                      type = types.bool;
                      default = false;
                      description = ''
                        Whether the storage rejects writes from a lost host. If false, a VM whose host is lost waits
                        until that host returns, or until `blixard volume forget`.
                      '';
                    };
                  };
                }
              );
            };
            image_directories = key (types.listOf types.str) "Directories below which a volume's absolute `image` is used in place. Every VM on this host may use them, unless its tenant's `allow` forbids that.";
            shared_directories = mkOption {
              default = { };
              example = {
                "/srv/media".writable = true;
              };
              description = ''
                Directories that VMs may share. A share's `source` must match one exactly; subdirectories are not
                included. Every VM on this host may use them. /nix/store is always allowed.
              '';
              type = types.attrsOf (
                types.submodule {
                  options.writable = mkOption {
                    type = types.bool;
                    default = false;
                    description = "Whether VMs may write to the directory.";
                  };
                  options.same_on_all_hosts = key types.bool "Whether every host has the same files there, so that a VM that writes to them can run on any host. By default, this holds only on a network file system.";
                }
              );
            };
            devices = key (types.listOf pciAddress) "Addresses of the PCI devices that VMs may use, such as `[ \"0000:01:00.0\" ]`. After a VM has used a device, the host cannot use it until the next boot.";
            virtiofsd_command = mkOption {
              type = types.str;
              # Not a store path, for the same reason as `lease_command`.
              default = "/run/current-system/sw/bin/virtiofsd";
              description = "Absolute path of virtiofsd.";
            };
            lease_command = mkOption {
              type = types.str;
              # Not a store path: units from before an upgrade run it again after the old package may have been
              # garbage-collected.
              default = "/run/current-system/sw/bin/blixard-lease";
              description = "Absolute path of `blixard-lease`.";
            };
            accounts = key (types.listOf (types.attrsOf types.str)) "Host accounts that VMs may run under. Defaults to `[ { user = \"microvm\"; group = \"kvm\"; } ]`. A VM that names no account gets a dedicated one.";
            credentials_dir = key types.str "Absolute path of the directory with the secrets of VMs. The secret `web/key` in `blixard.vm.credentials` is the file `TENANT/web/key` in it.";
            bridge = key types.str "Bridge for the tap interfaces that do not name one.";
            ip_command = mkOption {
              type = types.str;
              default = "${pkgs.iproute2}/bin/ip";
              defaultText = lib.literalExpression ''"''${pkgs.iproute2}/bin/ip"'';
              description = "Path of `ip`, which creates tap interfaces.";
            };
          };
          network = table {
            port = key (types.ints.between 1 65535) "UDP port of the WireGuard tunnel between hosts. 7441 if null.";
            lan = key (types.strMatching "[^/: ]{1,15}") "Host interface for VMs with `network.mode = \"lan\"`, such as `eno1`. If null, this host cannot run them.";
            lans = key (types.attrsOf (types.strMatching "[^/: ]{1,15}")) "The host's interface for each LAN that VMs name in `network.lans`, such as `{ iot = \"vlan30\"; }`.";
            restricted_ports = key (types.listOf (types.ints.between 1 65535)) "Ports that this host's firewall closes or limits on purpose, such as `[ 5432 ]`. The host does not test or report them.";
            forward_all = key types.bool "Whether this host routes between its other networks. By default it does if its configuration turns IPv4 forwarding on. Otherwise it forwards only the traffic of the cluster network, and connections with NAT.";
          };
          ingress = table {
            enable = key types.bool "Whether this host serves the VMs' domains. `services.blixard.ingress` sets it.";
            behind_proxy = key types.str "See `services.blixard.ingress.behindProxy`.";
            access_log = key types.bool "See `services.blixard.ingress.accessLog`.";
          };
          nix = table {
            command = mkOption {
              type = types.str;
              default = "${config.nix.package}/bin/nix";
              defaultText = lib.literalExpression ''"''${config.nix.package}/bin/nix"'';
              description = "Path of `nix`.";
            };
            gc_roots = key types.str "Absolute path of the directory for Blixard's garbage collector roots.";
            store_command = mkOption {
              type = types.str;
              default = "${config.nix.package}/bin/nix-store";
              defaultText = lib.literalExpression ''"''${config.nix.package}/bin/nix-store"'';
              description = "Path of `nix-store`.";
            };
          };
          sources = table {
            upload_max_mib = key (size types.ints.positive) "Maximum size of an uploaded source tree, in MiB.";
            fetch_time_limit_s = key (duration types.ints.positive) "Timeout for fetching the inputs of one flake, in seconds.";
            nix_conf_file = key types.str "Absolute path of a nix.conf for fetching inputs, for example with `access-tokens`. Give it as a string. Only root needs to read the file.";
          };
          evaluation = table {
            jobs = key (types.ints.between 1 256) "Number of Nix processes that evaluate one flake at once. If null, one per core, at most 8, as far as the available memory allows.";
            time_limit_s = key (duration types.ints.positive) "Timeout for evaluating one batch of VMs, in seconds.";
            output_max_mib = key (size types.ints.positive) "Maximum output of one evaluation, in MiB.";
            cache_max_mib = key (size types.ints.unsigned) "Maximum size of the builder's cache of evaluated VMs, in MiB. 0 turns it off. 64 if null.";
            user = key types.str "System user that evaluates flakes. If null, each evaluation gets a dynamic user.";
            memory_max_mib = key (size types.ints.positive) "Memory limit of each Nix process of an evaluation, in MiB.";
            allow_network = key types.bool "Whether evaluation may use the network, for `builtins.fetchGit` and the like. False if null.";
            allow_import_from_derivation = key types.bool "Whether a flake may build derivations while it is evaluated (import from derivation). True if null.";
          };
          builder = table {
            timeout_s = key (duration types.ints.unsigned) "Timeout for building one derivation, in seconds. 0 disables it.";
            max_silent_s = key (duration types.ints.unsigned) "Timeout for a build that prints nothing, in seconds. 0 disables it.";
            log_max_mib = key (size types.ints.positive) "Maximum size of all build logs of one deployment, in MiB.";
            max_jobs = key types.ints.positive "Maximum number of concurrent builds.";
            cores = key types.ints.positive "Number of cores that each build may use.";
          };
          metrics = table {
            listen = key types.str "Address of the Prometheus metrics. `services.blixard.metrics` sets it.";
            token_file = key types.str "File with the token for the metrics. `services.blixard.metrics` sets it.";
          };
          tracing = table {
            endpoint = key types.str "URL of the OTLP/gRPC collector. `services.blixard.tracing` sets it.";
          };
          web = table {
            listen = key types.str "Address of the dashboard. `services.blixard.web` sets it.";
            url = key types.str "Public origin of the dashboard. `services.blixard.web` sets it.";
          };
          log = table {
            filter = key types.str "Log levels by module, such as `info,blixard_host=debug`.";
          };
        };
      };
    };

    caches = mkOption {
      default = [ ];
      example = [
        {
          url = "http://alpha.example.org:5000";
          key = "alpha:1oPEpkhe6jGkqyk+cHAgUwKMiPxDzMVSGGmj2Mkq3HE=";
        }
      ];
      description = ''
        Binary caches of other nodes (their `settings.cache.listen`) for Nix on this machine to use. Blixard itself does
        not need them. This option enables `nix.settings.fallback` by default, so that builds succeed while a node is
        down.
      '';
      type = types.listOf (
        types.submodule {
          options = {
            url = mkOption {
              type = types.str;
              description = "URL of the node's cache.";
            };
            key = mkOption {
              type = types.strMatching "[^: ]+:[A-Za-z0-9+/]+=*";
              description = "Public key of the cache, from the file `cache-key.pub` in that node's data directory.";
            };
          };
        }
      );
    };

    openFirewall = mkOption {
      type = types.bool;
      default = false;
      description = "Whether to open the ports of `settings.cluster.listen`, `settings.api.listen` and `settings.cache.listen` in the firewall. A host that listens for other nodes also opens the UDP port `settings.network.port`.";
    };

    bridge = {
      enable = lib.mkEnableOption "a systemd-networkd bridge for the tap interfaces of VMs";
      name = mkOption {
        type = types.strMatching "[a-zA-Z0-9][a-zA-Z0-9._-]{0,14}";
        default = "br-blixard";
        description = "Name of the bridge, at most 15 characters.";
      };
      addresses = mkOption {
        type = types.listOf (types.strMatching "[0-9a-fA-F.:]+/[0-9]+");
        default = [ ];
        example = [ "10.79.0.1/24" ];
        description = "The host's addresses on the bridge. Without uplinks, use a network that the host is not already on. If empty, a bridge with uplinks uses DHCP.";
      };
      gateway = mkOption {
        type = types.nullOr types.str;
        default = null;
        example = "192.168.1.1";
        description = "The host's default gateway, for a bridge with `addresses` and `uplinks`.";
      };
      nat = mkOption {
        type = types.bool;
        default = bridge.uplinks == [ ] && lib.any (lib.hasInfix ".") bridge.addresses;
        defaultText = lib.literalMD "true if `addresses` has an IPv4 address and there are no `uplinks`";
        description = ''
          Whether to run a DHCP server on the bridge and masquerade the traffic of VMs. DHCP uses the upper half of the
          first IPv4 network in `addresses`; the lower half is for static addresses. Each VM's
          `network.egress` limits what it reaches through the host.
        '';
      };
      uplinks = mkOption {
        type = types.listOf types.str;
        default = [ ];
        example = [ "eno1" ];
        description = ''
          Host interfaces to add to the bridge, which puts VMs on the host's network. The host's address moves to the
          bridge. With DHCP, the host gets **a different address**, and an SSH session hangs during the switch. Keep the
          address with `addresses` and `gateway`, or switch at the console.
        '';
      };
    };
  };
}
