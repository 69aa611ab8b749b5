# The modules' results as texts: configurations of the daemon, its units, specs, the options of a guest.
inputs:
let
  inherit (import ./machines.nix inputs) lib node guest settingsOf;
  inherit (inputs) blixard;

  toml = settings: import ./nixpkgs/to-toml.nix { inherit lib; } (settingsOf (node settings));

  # The hashes and versions of store paths depend on the revision of nixpkgs.
  plain =
    text:
    lib.concatStrings (
      map (part: if builtins.isList part then "/nix/store/…-${lib.getName (lib.head part)}" else part) (
        builtins.split "/nix/store/[0-9a-z]{32}-([A-Za-z0-9+._-]+)" (builtins.unsafeDiscardStringContext text)
      )
    );

  unit = import ./unit-text.nix { inherit lib; };

  units = settings: (node settings).config.systemd.services;
  joined = {
    roles = [
      "server"
      "host"
    ];
    openFirewall = true;
    fencing.profile = "fast";
    settings = {
      cluster.listen = "[::]:7440";
      cluster.advertise = "alpha.example.org:7440";
      node.labels.zone = "a";
      host.tenants = [ "shop" ];
      host.hypervisors = [ "qemu" ];
      host.shared_volumes.media = {
        path = "/dev/disk/by-id/media";
        fenced = true;
      };
      host.shared_volumes.archive.path = "/srv/archive.img";
      host.shared_directories."/srv/media".writable = true;
      host.devices = [ "0000:01:00.0" ];
      host.lease_command = "/run/current-system/sw/bin/blixard-lease";
      cache.listen = "[::]:5000";
      evaluation.memory_max_mib = 8192;
      sources.nix_conf_file = "/run/secrets/nix.conf";
    };
    join.tokenFile = "/run/secrets/token";
    bridge = {
      enable = true;
      addresses = [ "10.0.0.1/24" ];
      uplinks = [ "eno1" ];
    };
  };

  network =
    settings:
    let
      inherit ((node settings).config) networking systemd;
      isOurs = name: _: builtins.match "[0-9]+-(br-)?blixard.*" name != null;
      ports = set: { inherit (set) allowedTCPPorts allowedUDPPorts; };
    in
    {
      networkd = lib.mapAttrs (_: file: lib.remove "" (lib.splitString "\n" file.text)) (
        lib.filterAttrs isOurs systemd.network.units
      );
      firewall = ports networking.firewall // {
        interfaces = lib.mapAttrs (_: ports) networking.firewall.interfaces;
      };
      nat = { inherit (networking.nat) enable internalInterfaces; };
    };

  # The same beside NetworkManager, as the installer of NixOS sets it up.
  beside =
    settings:
    let
      machine = (node settings).extendModules {
        modules = [ { networking.networkmanager.enable = true; } ];
      };
      inherit (machine.config) networking systemd;
    in
    {
      inherit (networking.networkmanager) unmanaged;
      waits = systemd.network.wait-online.enable;
    };

  # What keeps time services from slewing the clock by more than leases allow for.
  clock =
    let
      server = node { roles = [ "server" ]; };
      chrony = server.extendModules {
        modules = [ { services.chrony.enable = true; } ];
      };
    in
    {
      chrony = chrony.config.services.chrony.extraConfig;
      timesyncd = server.config.environment.etc."systemd/timesyncd.conf.d/blixard.conf".text;
    };

  spec = modules: (guest modules).config.blixard.vm.spec;
  text = value: builtins.unsafeDiscardStringContext (builtins.toJSON value);

  # A profile with what it asks of its user.
  profile =
    name: settings:
    spec [
      blixard.vmProfiles.${name}
      (lib.optionalAttrs (settings != { }) { blixard.profiles = settings; })
    ];
  profileOnBridge =
    name: address:
    spec [
      blixard.vmProfiles.${name}
      {
        blixard.profiles.${name} = { inherit address; };
        blixard.vm.interfaces = [
          {
            kind = "tap";
            id = "vm-${name}";
            mac = "02:00:00:00:00:02";
          }
        ];
      }
    ];
in
lib.mapAttrs (_: plain) {
  "blixardd.toml" = toml { };
  "blixardd-bridge.toml" = toml {
    bridge.enable = true;
    settings.node.name = "alpha";
    settings.evaluation.memory_max_mib = 8192;
    settings.builder.max_jobs = 4;
    settings.builder.timeout_s = 0;
    settings.log.filter = "debug";
  };
  "blixardd-joined.toml" = toml joined;
  "blixardd-server.toml" = toml (
    joined
    // {
      roles = [ "server" ];
      settings.cluster.listen = "10.0.0.1:7440";
    }
  );
  "blixardd.service" = unit (units { }).blixardd;
  "blixardd-joined.paths.json" = text {
    inherit ((units joined).blixardd.serviceConfig) ReadWritePaths;
  };
  # Behind a proxy, with the cache of a node that may be down.
  "beyond.json" =
    let
      host = node {
        caches = [
          {
            url = "http://beta.example.org:5000";
            key = "beta:AAAA";
          }
        ];
      };
      machine = host.extendModules {
        modules = [ { networking.proxy.httpsProxy = "http://proxy.example.org:3128"; } ];
      };
      inherit (machine.config) nix systemd;
    in
    text {
      environment = removeAttrs systemd.services.blixardd.environment [ "PATH" ];
      nix = {
        inherit (nix.settings)
          connect-timeout
          extra-substituters
          extra-trusted-public-keys
          fallback
          ;
      };
    };
  # What else the machine has for it, with a log on another disk and many builds at once.
  "machine.json" =
    let
      machine = node {
        settings.builder.max_jobs = 64;
        settings.storage.data_dir = "/srv/blixard";
      };
      inherit (machine.config) nix systemd users;
      ours = lib.filterAttrs (name: _: lib.hasInfix "blixard" name || name == "microvm");
    in
    text {
      inherit (nix) nrBuildUsers;
      slices = lib.mapAttrs (_: slice: slice.sliceConfig) (ours systemd.slices);
      tmpfiles = ours systemd.tmpfiles.settings;
      groups = lib.attrNames (ours users.groups);
      users = lib.mapAttrs (_: user: { inherit (user) group isSystemUser; }) (ours users.users);
    };
  # Of a host by itself: what it starts has to be fenced when others come.
  "blixard-lease.service" = unit (units { }).blixard-lease;
  "blixard-drain.service" = unit (units { }).blixard-drain;
  "blixard-fence.service" = unit (units { }).blixard-fence;
  "docker-rules.json" =
    let
      rules =
        services:
        ((node { }).extendModules {
          modules = [
            {
              inherit services;
              virtualisation.docker.enable = true;
            }
          ];
        }).config.systemd.services.blixard-docker-rules;
      withNat = rules {
        blixard.bridge = {
          enable = true;
          addresses = [ "10.0.0.1/24" ];
        };
      };
    in
    text {
      inherit (rules { blixard.settings.host.bridge = "br0"; }) wantedBy partOf after script;
      scriptWithNat = withNat.script;
    };
  "network.json" = text (network joined);
  "network-alone.json" = text (network {
    bridge = {
      enable = true;
      addresses = [ "10.0.0.1/24" ];
    };
  });
  "network-manager.json" = text {
    alone = beside { bridge.enable = true; };
    uplinks = beside joined;
  };

  "clock.json" = text clock;

  # `domain` and `domains` exist only to be refused with a hint.
  "guest-options.json" = text (
    import ./describe.nix { inherit lib; } (removeAttrs (guest [ ]).options.blixard.vm [ "domain" "domains" ])
  );

  "minimal.spec.json" = text (profile "minimal" { });
  "web.spec.json" = text (spec [ blixard.vmProfiles.web { blixard.vm.ports.http.port = 80; } ]);
  "web-bridge.spec.json" = text (profileOnBridge "web" "10.0.0.2");
  "database.spec.json" = text (spec [ blixard.vmProfiles.database { blixard.vm.ports.sql.port = 5432; } ]);
  "database-bridge.spec.json" = text (profileOnBridge "database" "10.0.0.3");
  "worker.spec.json" = text (profile "worker" { worker.script = "true"; });
  "replicas.spec.json" = text (spec [
    blixard.vmProfiles.web
    {
      networking.hostName = lib.mkForce "";
      blixard.vm = {
        ports.http.port = 80;
        replicas = 3;
        update = {
          canary = 1;
          minHealthyMs = "30s";
          after = [ "db" ];
        };
      };
    }
  ]);
  "builder.spec.json" = text (profile "builder" { builder.authorizedKeys = [ "ssh-ed25519 AAAA" ]; });
  # A Rust test compares these results with those of its own parser.
  "sizes.json" = text (
    lib.genAttrs [
      "0B"
      "1b"
      "01GiB"
      "0.5GiB"
      "1.1 gib"
      "1.048576MB"
      "1025Ki"
      "512M"
      "512MiB"
      "2G"
      "3TB"
      "1TiB"
      "1PiB"
    ] ((import (blixard + "/modules/units.nix") { inherit lib; }).toMebibytes "size")
  );
  "units.spec.json" = text (spec [
    {
      blixard.vm = {
        memory = "1.5GiB";
        resources.overheadMib = "1GiB";
        stopTimeoutMs = "1m30s";
        volumes = [
          {
            name = "data";
            sizeMib = "10GiB";
            mountPoint = "/data";
          }
        ];
      };
    }
  ]);
  "network.spec.json" = text (spec [
    {
      blixard.vm = {
        memory = 512;
        vcpus = 2;
        network.allowFrom = [ "shop" ];
        ports.http = {
          port = 80;
          publish = 8080;
        };
        ports.dns = {
          port = 53;
          protocol = "udp";
        };
        health.checks = [
          {
            kind = "tcp";
            port = 80;
          }
        ];
      };
    }
  ]);
  "blixard-network.service" =
    unit
      (guest [ blixard.vmProfiles.minimal ]).config.systemd.services.blixard-network;
  "whole.spec.json" = text (spec [
    {
      blixard.vm = {
        tenant = "shop";
        memory = 1024;
        vcpus = 2;
        stopTimeoutMs = 60000;
        health.checks = [
          {
            kind = "tcp";
            address = "10.0.0.2:22";
          }
        ];
        restart.burst = 3;
        placement = {
          constraints = [
            {
              label = "zone";
              operator = "in";
              values = [ "a" ];
            }
          ];
          preferences = [
            {
              label = "ssd";
              operator = "exists";
            }
          ];
          antiAffinity.app = "web";
          priority = 10;
        };
        update.rollback = false;
        interfaces = [
          {
            kind = "tap";
            id = "vm-web";
            mac = "02:00:00:00:00:02";
            bridge = "br0";
          }
        ];
        volumes = [
          {
            name = "data";
            sizeMib = 100;
            mountPoint = "/data";
          }
        ];
        shares = [
          {
            tag = "ro-store";
            source = "/nix/store";
            protocol = "virtiofs";
            mountPoint = "/nix/.ro-store";
          }
        ];
        vsockCid = 7;
        devices = [ "0000:01:00.0" ];
        credentials.key = "web/key";
        labels.app = "web";
      };
    }
  ]);
}
