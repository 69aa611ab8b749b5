# Metrics, traces and the dashboard. The assertions read `settings`, which can also be set directly.
{ config, lib, ... }:
let
  cfg = config.services.blixard;
  inherit (cfg.settings) metrics tracing web;
  check = assertion: message: { inherit assertion message; };

  present = lib.mapAttrs (_: value: lib.mkIf (value != null) value);
  startsWithAny = prefixes: text: lib.any (prefix: lib.hasPrefix prefix text) prefixes;
  isLoopback = startsWithAny [
    "127."
    "[::1]:"
  ];
  isUnfitForSecrets = startsWithAny [
    "${builtins.storeDir}/"
    "/home/"
    "/root/"
    "/tmp/"
    "/var/tmp/"
  ];
  servesOtherMachines = metrics.listen != null && !isLoopback metrics.listen;
in
{
  config = lib.mkIf cfg.enable {
    services.blixard.settings = {
      metrics = present {
        listen = if cfg.metrics.enable then cfg.metrics.listen else null;
        # The token also protects an address that is set in `settings`.
        token_file = cfg.metrics.tokenFile;
        vm_labels = if cfg.metrics.vmLabels == [ ] then null else cfg.metrics.vmLabels;
      };
      tracing = present { inherit (cfg.tracing) endpoint; };
      web = present {
        listen = if cfg.web.enable then cfg.web.listen else null;
        inherit (cfg.web) url;
      };
    };

    networking.firewall.allowedTCPPorts = lib.mkIf (cfg.metrics.openFirewall && servesOtherMachines) [
      (lib.toInt (lib.last (lib.splitString ":" metrics.listen)))
    ];

    warnings =
      lib.optional (cfg.metrics.openFirewall && metrics.token_file == null)
        "services.blixard.metrics.openFirewall: anyone who reaches this node can read the metrics of all tenants; set services.blixard.metrics.tokenFile.";

    assertions = [
      (check (cfg.metrics.openFirewall -> servesOtherMachines)
        "services.blixard.metrics.openFirewall: the metrics are disabled or listen on loopback; set services.blixard.metrics.enable with an address such as \"[::]:9440\", or remove openFirewall."
      )
      (check (metrics.token_file != null -> metrics.listen != null)
        "services.blixard.metrics.tokenFile: the metrics are disabled; set services.blixard.metrics.enable, or remove tokenFile."
      )
      (check (metrics.token_file != null -> !isUnfitForSecrets metrics.token_file)
        "services.blixard.metrics.tokenFile: the Nix store is world-readable, and the daemon cannot read /home, /root or /tmp; give a path under /run or /etc as a string, such as \"/run/secrets/blixard-metrics\"."
      )
      (check (tracing.endpoint != null -> lib.hasPrefix "http://" tracing.endpoint)
        "services.blixard.tracing.endpoint: traces are sent over OTLP/gRPC without TLS; use a URL such as \"http://127.0.0.1:4317\"."
      )
      (check (web.listen != null -> lib.elem "server" cfg.roles)
        "services.blixard.web.enable: only a server serves the dashboard; disable it, or add the role \"server\"."
      )
      (check (web.url != null -> web.listen != null)
        "services.blixard.web.url: the dashboard is disabled; set services.blixard.web.enable, or remove url."
      )
      (check (web.listen != null -> isLoopback web.listen || web.url != null)
        "services.blixard.web.url: a dashboard that listens on ${toString web.listen} needs its public origin; set this option, for example to \"https://blixard.example.org\"."
      )
    ];
  };
}
