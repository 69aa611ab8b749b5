# The guest's interface on the cluster network or the host's LAN, and the service that configures it from the
# credentials on the identity disk.
{
  config,
  lib,
  options,
  pkgs,
  ...
}:
let
  cfg = config.blixard.vm;
  inherit (cfg.network) mode;
  schema = import ./schema.nix { inherit lib; };
  generated = schema.sectionOptions "Network";
  check = assertion: message: { inherit assertion message; };

  isCluster = mode == "cluster";
  hasTap = isCluster || mode == "lan";

  # The tap is in a network namespace of its own, so every VM has the same name and MAC address.
  name = "guest0";
  mac = "02:62:6c:78:00:01";
  devices = map (tap: "sys-subsystem-net-devices-${lib.replaceStrings [ "-" ] [ "\\x2d" ] tap}.device") (
    lib.attrNames cfg.network.taps
  );

  # The definitions do not include the tap, which `apply` adds. default.nix always contributes one definition.
  interfaces = options.microvm.interfaces;
  definesInterfaces =
    options.blixard.vm.interfaces.highestPrio < (lib.mkOptionDefault null).priority
    || interfaces.highestPrio < lib.modules.defaultOverridePriority
    || interfaces.definitions != [ [ ] ]
    || mayHaveCard;
  mayHaveCard = cfg.adopted.devices != [ ];
  # Merging fills in the defaults of microvm.nix.
  tap = lib.modules.mergeDefinitions interfaces.loc interfaces.type [
    {
      file = toString ./network.nix;
      value = lib.mapAttrsToList (
        id: mac:
        {
          type = "tap";
          inherit id mac;
        }
        # A flake may have locked a microvm.nix without this option.
        // lib.optionalAttrs cfg.network.vhost { tap.vhost = true; }
      ) cfg.network.taps;
    }
  ];
  # In the VM's namespace, the host joins a tap to a macvlan.
  asTap = interface: interface // lib.optionalAttrs (interface.type == "macvtap") { type = "tap"; declaredType = interface.type; };
  withTaps = declared: map asTap declared ++ map (one: one // { isBlixards = true; }) tap.mergedValue;
  hasOtherLinks = cfg.network.lans != { } || lib.concatLists interfaces.definitions != [ ];
  mayHaveRoutes = hasOtherLinks || mayHaveCard;

  # In the VM's namespace, the hypervisor's user-mode network reaches nothing, and nothing reaches its ports.
  ownInterfaces = lib.filter (interface: !(interface ? isBlixards)) config.microvm.interfaces;
  isUserMode = interface: interface.type == "user";
  hasOnlyUserMode = ownInterfaces != [ ] && lib.all isUserMode ownInterfaces && cfg.network.lans == { } && !mayHaveCard;
  publishLine =
    forward:
    "blixard.vm.ports.p${toString forward.guest.port} = { port = ${toString forward.guest.port}; publish = ${toString forward.host.port};"
    + lib.optionalString (forward.proto != "tcp") " protocol = \"${forward.proto}\";"
    + " };";
  forwardWarning =
    forward:
    "microvm.forwardPorts: beside the cluster network, the host's port ${toString forward.host.port} stays closed; replace the entry with `${publishLine forward}`, which opens it on all addresses of every host.";

  setsEgress = options.blixard.vm.network.egress.highestPrio < (lib.mkOptionDefault null).priority;
  limitsEgress = setsEgress && cfg.network.egress != "all" || cfg.network.allowTo != [ ];
  # Without a setting, the deployment gives such a guest the default, once every host can enforce it.
  limitsOwnTap = (setsEgress || limitsEgress) && lib.any isTap ownInterfaces;
  isTap = interface: interface.declaredType or interface.type == "tap";

  checkedPorts = lib.remove null (lib.catAttrs "port" cfg.health.checks);
  portsOf =
    protocol:
    lib.catAttrs "port" (lib.filter (port: port.protocol == protocol) (lib.attrValues cfg.ports));
  # On the guest's other interfaces, these would answer without their sign-in.
  signInPorts = lib.catAttrs "port" (lib.filter (port: port.auth.allowOtherInterfaces or false) (lib.attrValues cfg.ports));
  isOpenEverywhere = port: !(config.networking.firewall.enable or true) || lib.elem port config.networking.firewall.allowedTCPPorts;
  bypassWarning =
    port:
    "networking.firewall: port ${toString port} is open on the guest's other interfaces, where it needs no sign-in; enable the firewall, and remove the port from allowedTCPPorts.";
  hasOneTarget =
    one: one ? port -> (one.port == null) != (one.address == null);

  ip = lib.getExe' pkgs.iproute2 "ip";
  usesResolvconf = config.networking.resolvconf.enable;
  # The credentials are absent while the cluster's network is off.
  configure = {
    cluster = ''
      [ -e blixard.address ] || exit 0
      ${ip} link set ${name} mtu "$(<blixard.mtu)" up
      ${ip} address replace "$(<blixard.address)/32" dev ${name}
      ${ip} route replace default via "$(<blixard.gateway)" dev ${name} onlink${lib.optionalString mayHaveRoutes " metric 4096"}
    ''
    # The default route of another link wins. Replies must still leave where their requests have arrived. Network managers
    # leave a rule of the kernel alone.
    + lib.optionalString mayHaveRoutes ''
      [ ! -e blixard.range ] || ${ip} route replace "$(<blixard.range)" via "$(<blixard.gateway)" dev ${name} onlink
      ${ip} route replace default via "$(<blixard.gateway)" dev ${name} onlink table 213
      ${ip} rule delete priority 213 2>/dev/null || true
      ${ip} rule add priority 213 from "$(<blixard.address)" table 213 protocol kernel
    ''
    # These precede the default route that the hypervisor's DHCP server offers.
    + lib.optionalString hasOnlyUserMode ''
      for half in 0.0.0.0/1 128.0.0.0/1; do
        ${ip} route replace $half via "$(<blixard.gateway)" dev ${name} onlink
      done
    ''
    + lib.optionalString cfg.network.ipv6 ''
      ${ip} address replace "$(<blixard.address6)" dev ${name} nodad
      ${ip} neighbour replace fe80::1 lladdr 02:62:6c:78:00:02 dev ${name} router
      ${ip} -6 route replace default via fe80::1 dev ${name} metric 4096
    ''
    # systemd-resolved imports the same credentials, but ignores them if its configuration has a `DNS=` or `Domains=`
    # line, even an empty one.
    + lib.optionalString config.services.resolved.enable ''
      mkdir -p /run/systemd/resolved.conf.d
      printf '[Resolve]\nDNS=%s\nDomains=%s\n' "$(<network.dns)" "$(<network.search_domains)" \
        >/run/systemd/resolved.conf.d/blixard.conf
    ''
    + lib.optionalString usesResolvconf ''
      printf 'nameserver %s\nsearch %s\n' "$(<network.dns)" "$(<network.search_domains)" |
        ${lib.getExe' config.networking.resolvconf.package "resolvconf"} ${lib.optionalString hasOnlyUserMode "-m 0 "}-a ${name}
    '';
    lan = ''
      [ -e blixard.mac ] || exit 0
      ${ip} link set ${name} address "$(<blixard.mac)"
    '';
  };
in
{
  options = {
    blixard.vm.network = {
      inherit (generated) allowFrom allowTo egress;
      hasEgress = lib.mkOption {
        type = lib.types.bool;
        internal = true;
        readOnly = true;
        default = isCluster || mode == null && lib.any isUserMode ownInterfaces || limitsOwnTap;
        description = "Whether the guest has an interface to which `egress` applies.";
      };
      mode = lib.mkOption {
        type = lib.types.nullOr generated.mode.type;
        default = if !definesInterfaces && cfg.identity.enable then "cluster" else null;
        defaultText = lib.literalMD "cluster, or null if the guest has no identity disk, has `microvm.devices` of its own, or defines `blixard.vm.interfaces` or `microvm.interfaces`, even as an empty list";
        description = "The VM's network. `cluster` gives it an address and a DNS name that follow it between hosts. `lan` puts it on the host's LAN with a stable MAC address. `none` gives it no network. If null, it has only its `interfaces`; otherwise it has those too.";
      };
    };
    # A definition cannot depend on the other definitions of its option, but `apply` can.
    microvm.interfaces = lib.mkOption { apply = declared: if hasTap then withTaps declared else declared; };
  };

  config = lib.mkMerge [
    {
      assertions = [
        (check (hasTap -> cfg.identity.enable)
          "blixard.vm.network.mode: \"${toString mode}\" needs the identity disk, which carries the guest's address; set blixard.vm.identity.enable = true."
        )
        (check (mode == "none" -> !hasOtherLinks)
          "blixard.vm.network.mode: \"none\" cannot be combined with other interfaces; remove the mode, or the interfaces."
        )
        (check (cfg.ports != { } -> isCluster)
          "blixard.vm.ports: ports need the cluster network; set blixard.vm.network.mode = \"cluster\", or remove the ports."
        )
        (check (cfg.network.allowFrom != [ ] -> isCluster)
          "blixard.vm.network.allowFrom: tenants are isolated only on the cluster network; set blixard.vm.network.mode = \"cluster\", or remove allowFrom."
        )
        (check (limitsEgress -> cfg.network.hasEgress)
          "blixard.vm.network.egress: only the cluster network and interfaces of type user or tap have outbound limits; set blixard.vm.network.mode = \"cluster\", or remove egress and allowTo."
        )
        (check (cfg.network.allowTo != [ ] -> cfg.network.egress != "all")
          "blixard.vm.network.allowTo: the VM may already reach every machine; set blixard.vm.network.egress to \"internet\" or \"none\"."
        )
        (check (checkedPorts != [ ] -> isCluster)
          "blixard.vm.health.checks: a check with `port` needs the cluster network; set blixard.vm.network.mode = \"cluster\", or use `address`."
        )
        (check (lib.all hasOneTarget cfg.health.checks) "blixard.vm.health.checks: a TCP or HTTP check needs either `port` or `address`; set exactly one.")
        (check (mode == "lan" -> cfg.placement.onPartition != "replace")
          "blixard.vm.placement.onPartition: \"replace\" may put the MAC address of blixard.vm.network.mode = \"lan\" on the LAN twice; use \"auto\"."
        )
      ];
    }

    (lib.mkIf hasTap {
      blixard.vm.network.taps.${name} = mac;
      # udev would load the driver only after it has processed most other devices. A card may need to be the first.
      boot.kernelModules = lib.mkIf (!mayHaveCard) [ "virtio_net" ];
      # udev applies this file with every network stack.
      systemd.network.links."10-blixard" = {
        matchConfig.PermanentMACAddress = mac;
        linkConfig.Name = name;
      };
      systemd.services.blixard-network = {
        description = "Configure the Blixard network interface";
        wantedBy = [ "multi-user.target" ];
        wants = devices ++ [ "network-pre.target" ];
        after = devices ++ lib.optional usesResolvconf "resolvconf.service";
        unitConfig = {
          # systemd-resolved starts before sysinit.target.
          DefaultDependencies = false;
          Before = toString (
            [
              "network-pre.target"
              "network.target"
              "network-online.target"
              "dhcpcd.service"
            ]
            ++ lib.optional (!usesResolvconf) "systemd-resolved.service"
          );
        };
        serviceConfig = {
          Type = "oneshot";
          RemainAfterExit = true;
          ImportCredential = [
            "blixard.*"
            "network.dns"
            "network.search_domains"
          ];
          ExecStart = pkgs.writeShellScript "blixard-network" ''
            set -o errexit -o pipefail
            [ -d "''${CREDENTIALS_DIRECTORY-}" ] || exit 0
            cd "$CREDENTIALS_DIRECTORY"
            ${cfg.network.lanSetup + configure.${mode}}
          '';
        };
      };
    })

    (lib.mkIf isCluster {
      warnings =
        map forwardWarning (lib.filter (forward: forward.from == "host") config.microvm.forwardPorts)
        ++ map bypassWarning (lib.filter isOpenEverywhere signInPorts);

      networking.firewall = {
        allowedTCPPorts = lib.subtractLists signInPorts (portsOf "tcp" ++ checkedPorts);
        interfaces = lib.mkIf (signInPorts != [ ]) { ${name}.allowedTCPPorts = signInPorts; };
        allowedUDPPorts = portsOf "udp";
      };

      # The cluster network has no DHCP server, so no network manager may configure the interface or wait for it.
      systemd.network.networks."10-blixard" = {
        matchConfig.Name = name;
        linkConfig.Unmanaged = true;
      };
      systemd.network.wait-online.enable = lib.mkIf (!hasOtherLinks) (lib.mkDefault false);
      networking.dhcpcd.denyInterfaces = [ name ];
      networking.dhcpcd.wait = lib.mkIf (!hasOtherLinks) (lib.mkDefault "background");
      networking.networkmanager.unmanaged = [ "interface-name:${name}" ];
    })
  ];
}
