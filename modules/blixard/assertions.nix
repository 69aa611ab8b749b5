# Unsupported combinations of options. Each message names the option and the fix.
{ config, lib, ... }:
let
  cfg = config.services.blixard;
  is = role: lib.elem role cfg.roles;
  allowed = config.nix.settings.allowed-users or [ "*" ];
  check = assertion: message: { inherit assertion message; };

  # Directories that the sandbox of blixardd.service hides.
  hiddenDirectories = [
    "/home/"
    "/root/"
    "/tmp/"
    "/var/tmp/"
  ];

  # A wildcard address, which other nodes cannot connect to.
  unspecified = lib.any (any: lib.hasPrefix any (toString cfg.settings.cluster.listen)) [
    "0.0.0.0:"
    "[::]:"
    "[::0]:"
  ];
in
{
  config = lib.mkIf cfg.enable {
    assertions = [
      (check (cfg.join.tokenFile == null || cfg.settings.cluster.listen != null)
        "services.blixard.join.tokenFile: joining a cluster requires a listen address; set services.blixard.settings.cluster.listen, for example to \"[::]:7440\"."
      )
      (check (cfg.join.tokenFile == null || !lib.hasPrefix builtins.storeDir cfg.join.tokenFile)
        "services.blixard.join.tokenFile: the file is in the world-readable Nix store; give its path as a string, such as \"/run/secrets/…\"."
      )
      (check (is "server" || !is "builder")
        "services.blixard.roles: a builder must also be a server, because deployments are sent to servers; add \"server\", or remove \"builder\"."
      )
      (check (is "server" || cfg.join.tokenFile != null)
        "services.blixard.join.tokenFile: a node without the server role cannot create a cluster; give it a token from `blixard cluster token create --role host`."
      )
      (check
        (
          cfg.openFirewall
          ->
            cfg.settings.cluster.listen != null
            || cfg.settings.api.listen != null
            || cfg.settings.cache.listen != null
        )
        "services.blixard.openFirewall: Blixard listens on no port; set services.blixard.settings.cluster.listen, or remove openFirewall."
      )
      (check (cfg.settings.api.listen != null -> is "server")
        "services.blixard.settings.api.listen: only a server accepts API tokens; remove this option, or add the role \"server\"."
      )
      (check (config.nix.enable) "services.blixard.enable: Blixard needs Nix on each node; set nix.enable.")
      # Older releases of NixOS lack this option.
      (check (config.nix.daemonUser or "root" == "root")
        "nix.daemonUser: Blixard writes to the store as root, and a Nix daemon of another user could not remove those paths; set nix.daemonUser = \"root\"."
      )
      (check
        (
          !(is "builder") || lib.elem "*" allowed || lib.elem (toString cfg.settings.evaluation.user) allowed
        )
        "services.blixard.settings.evaluation.user: nix.settings.allowed-users excludes the user that evaluates flakes; set this option to an allowed user, or allow \"*\"."
      )
      (check (!cfg.bridge.enable || is "host")
        "services.blixard.bridge.enable: the bridge is for VMs, and this node runs none; add \"host\" to services.blixard.roles, or disable the bridge."
      )
      (check (cfg.bridge.nat -> cfg.bridge.uplinks == [ ])
        "services.blixard.bridge.nat: with uplinks, VMs are on the host's network, which has its own DHCP server; remove `nat` or `uplinks`."
      )
      (check (cfg.bridge.nat -> lib.any (lib.hasInfix ".") cfg.bridge.addresses)
        "services.blixard.bridge.nat: NAT requires an IPv4 address on the bridge; set services.blixard.bridge.addresses, for example to [ \"10.79.0.1/24\" ]."
      )
      (check (cfg.bridge.enable && cfg.bridge.uplinks != [ ] -> config.networking.useNetworkd)
        "services.blixard.bridge.enable: the bridge requires systemd-networkd for its uplinks; set networking.useNetworkd = true, or create your own bridge and name it in services.blixard.settings.host.bridge."
      )
      (check (!lib.any (hidden: lib.hasPrefix hidden (toString cfg.join.tokenFile)) hiddenDirectories)
        "services.blixard.join.tokenFile: the daemon cannot read files under /home, /root or /tmp; put the file under /run or /var/lib, such as \"/run/secrets/…\"."
      )
      (check (lib.all (lib.hasPrefix "/") (lib.attrNames cfg.settings.host.shared_directories))
        "services.blixard.settings.host.shared_directories: each name must be an absolute path, such as \"/srv/media\"."
      )
      (check (!unspecified || cfg.settings.cluster.advertise != null)
        "services.blixard.settings.cluster.advertise: other nodes cannot reach this one at ${toString cfg.settings.cluster.listen}; set its DNS name or IP address, such as \"${config.networking.hostName}.example.org:7440\"."
      )
      (check
        (
          cfg.settings.api.socket == null
          || !lib.elem (dirOf cfg.settings.api.socket) [
            "/"
            "/run"
            "/tmp"
            "/var"
            "/var/lib"
            "/var/run"
          ]
        )
        "services.blixard.settings.api.socket: the daemon needs write access to the socket's directory, and this is a shared system directory; use a dedicated one, such as \"/run/blixard-api/blixardd.sock\"."
      )
      (check
        (
          !lib.any (hidden: lib.hasPrefix hidden "${toString cfg.settings.host.credentials_dir}/") (
            hiddenDirectories ++ [ "${builtins.storeDir}/" ]
          )
        )
        "services.blixard.settings.host.credentials_dir: the Nix store is world-readable, and the daemon cannot read /home, /root or /tmp; use a directory under /run or /etc, such as \"/run/secrets/blixard\"."
      )
      (check
        (
          !lib.any (hidden: lib.hasPrefix hidden (toString cfg.settings.sources.nix_conf_file)) (
            hiddenDirectories ++ [ "${builtins.storeDir}/" ]
          )
        )
        "services.blixard.settings.sources.nix_conf_file: the Nix store is world-readable, and the daemon cannot read /home, /root or /tmp; give a path under /run or /etc as a string, such as \"/run/secrets/nix.conf\"."
      )
      (check (cfg.settings.node.roles == cfg.roles)
        "services.blixard.settings.node.roles: set services.blixard.roles instead; the module derives users and kernel modules from it."
      )
    ];
  };
}
