# The NixOS options that Blixard, its tests and microvm.nix use. They have no effect here, and any other option is an error.
#
# Add an option only after you have found it in the NixOS manual. The flake's check `nixos-options` compares this list with
# the options of real nixpkgs.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  inherit (lib) types;
  inherit (import ./declare.nix { inherit lib; })
    bool
    flag
    freeform
    int
    lines
    list
    named
    optional
    section
    string
    strings
    withDefault
    ;

  ports = {
    allowedTCPPorts = list types.port;
    allowedUDPPorts = list types.port;
  };
  unit = {
    after = strings;
    before = strings;
    description = withDefault types.str "";
    enable = flag true;
    requires = strings;
    unitConfig = freeform;
    wantedBy = strings;
    wants = strings;
  };
in
{
  options = {
    assertions = list types.unspecified;
    warnings = strings;

    boot = {
      blacklistedKernelModules = strings;
      initrd = {
        availableKernelModules = strings;
        kernelModules = strings;
        systemd.enable = flag false;
        systemd.services = named (unit // { serviceConfig = freeform; });
        systemd.storePaths = strings;
        systemd.tpm2.enable = bool;
      };
      kernel.sysctl = freeform;
      kernelModules = strings;
      kernelPackages = withDefault types.raw { };
      kernelParams = strings;
      loader = {
        grub.devices = strings;
        grub.enable = flag (!config.boot.loader.systemd-boot.enable);
        systemd-boot.enable = flag false;
      };
      postBootCommands = lines;
      swraid.enable = bool;
    };

    documentation.enable = bool;

    environment = {
      etc = named {
        source = optional types.path;
        text = optional types.lines;
      };
      systemPackages = list types.package;
    };

    fileSystems = named {
      autoResize = bool;
      device = string;
      fsType = string;
      neededForBoot = bool;
      noCheck = bool;
      options = strings;
      overlay = {
        lowerdir = strings;
        upperdir = string;
        workdir = string;
      };
    };

    networking = {
      dhcpcd = {
        denyInterfaces = strings;
        wait = string;
      };
      firewall = ports // {
        extraForwardRules = optional types.lines;
        extraInputRules = optional types.lines;
        interfaces = named ports;
      };
      hostId = string;
      hostName = withDefault types.str "nixos";
      nat = {
        enable = bool;
        internalInterfaces = strings;
      };
      networkmanager = {
        enable = flag false;
        unmanaged = strings;
      };
      nftables = {
        enable = flag false;
        flushRuleset = flag false;
      };
      proxy.envVars = freeform;
      resolvconf = {
        enable = flag false;
        package = withDefault types.package pkgs.openresolv;
      };
      useDHCP = flag true;
      useNetworkd = flag false;
    };

    nix = {
      daemonUser = withDefault types.str "root";
      enable = flag true;
      nrBuildUsers = withDefault types.int 32;
      optimise.automatic = flag false;
      package = withDefault types.package pkgs.nix;
      settings = section {
        allowed-users = withDefault (types.listOf types.str) [ "*" ];
        auto-optimise-store = flag false;
        build-dir = string;
        connect-timeout = int;
        experimental-features = strings;
        extra-substituters = strings;
        extra-trusted-public-keys = strings;
        fallback = bool;
        flake-registry = string;
        substituters = strings;
        trusted-public-keys = strings;
        trusted-users = strings;
      };
    };

    nixpkgs = {
      flake.setFlakeRegistry = bool;
      flake.setNixPath = bool;
      overlays = list types.raw;
      hostPlatform = lib.mkOption { type = types.raw; };
      buildPlatform = withDefault types.raw config.nixpkgs.hostPlatform;
    };

    security.virtualisation.flushL1DataCache = string;

    services = {
      chrony = {
        enable = flag false;
        extraConfig = lines;
      };
      nginx = {
        enable = flag false;
        virtualHosts = named {
          default = bool;
          locations = named { return = string; };
          root = optional types.path;
        };
      };
      openssh = {
        enable = flag false;
        hostKeys = withDefault (types.listOf types.attrs) (
          map
            (type: {
              inherit type;
              path = "/etc/ssh/ssh_host_${type}_key";
            })
            [
              "rsa"
              "ed25519"
            ]
        );
      };
      postgresql = {
        enable = flag false;
        enableTCPIP = bool;
        package = optional types.package;
      };
      resolved.enable = flag false;
      timesyncd.enable = flag true;
    };

    specialisation = named { configuration = withDefault types.deferredModule { }; };

    system = {
      boot.loader = {
        initrdFile = withDefault types.str "initrd";
        kernelFile = withDefault types.str "bzImage";
      };
      build = withDefault (types.lazyAttrsOf types.unspecified) { };
      nixos = {
        label = withDefault types.str "standin";
        revision = string;
        versionSuffix = string;
      };
      stateVersion = withDefault types.str "26.05";
      switch.enable = flag false;
    };

    systemd = {
      generators = freeform;
      mounts = list (
        types.submodule {
          options = unit // {
            overrideStrategy = string;
            what = string;
            where = string;
          };
        }
      );
      network = {
        enable = flag false;
        links = named {
          linkConfig = section { Name = string; };
          matchConfig = section { PermanentMACAddress = string; };
        };
        netdevs = named {
          netdevConfig = section {
            Kind = string;
            Name = string;
          };
        };
        networks = named {
          address = strings;
          dhcpServerConfig = section { PoolOffset = int; };
          gateway = strings;
          linkConfig = section {
            RequiredForOnline = string;
            Unmanaged = bool;
          };
          matchConfig = section {
            Kind = string;
            Name = string;
            Type = string;
          };
          networkConfig = section {
            Bridge = string;
            ConfigureWithoutCarrier = bool;
            DHCP = string;
            DHCPServer = bool;
          };
        };
        wait-online.enable = flag true;
      };
      package = withDefault types.package pkgs.systemd;
      services = named (
        unit
        // {
          environment = freeform;
          path = list types.path;
          restartIfChanged = flag true;
          restartTriggers = list types.unspecified;
          serviceConfig = freeform;
          stopIfChanged = flag true;
        }
      );
      settings.Manager = section { RuntimeWatchdogSec = string; };
      slices = named {
        description = string;
        sliceConfig = freeform;
      };
      sockets = named unit;
      tmpfiles.rules = strings;
      # Keyed by file, path and entry type.
      tmpfiles.settings = withDefault (types.attrsOf (
        types.attrsOf (named {
          argument = string;
          group = string;
          mode = string;
          user = string;
        }).type
      )) { };
      tpm2.enable = bool;
    };

    users = {
      groups = named { gid = int; };
      users = named {
        description = string;
        group = string;
        isNormalUser = bool;
        isSystemUser = bool;
        openssh.authorizedKeys.keys = strings;
      };
    };

    virtualisation.rosetta.enable = bool;
  };

  # As in NixOS: a second default of this priority is a conflict.
  config.services.postgresql.package = lib.mkDefault pkgs.postgresql_17;
  # As in NixOS: networkd brings its resolver.
  config.services.resolved.enable = lib.mkIf config.systemd.network.enable (lib.mkDefault true);
}
