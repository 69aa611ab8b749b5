# Facts about the options for metrics, traces and the dashboard, in the format of expected.nix.
inputs:
let
  inherit (import ./machines.nix inputs) lib node settingsOf;
  inherit (inputs.blixard.lib) monitoring;
  is = expected: expr: { inherit expr expected; };

  tables =
    options:
    builtins.intersectAttrs {
      metrics = null;
      tracing = null;
      web = null;
    } (settingsOf (node options));
  withMetrics = options: (node { metrics = { enable = true; } // options; }).config;
  tokenFile = "/run/secrets/metrics";
in
lib.runTests {
  testMonitoringIsOffByDefault = is { } (tables { });
  testMonitoringOptionsReachTheDaemon =
    is
      {
        metrics.listen = "[::]:9440";
        metrics.token_file = tokenFile;
        tracing.endpoint = "http://127.0.0.1:4317";
        web.listen = "127.0.0.1:7480";
        web.url = "https://blixard.example.org";
      }
      (tables {
        metrics.enable = true;
        metrics.tokenFile = tokenFile;
        tracing.endpoint = "http://127.0.0.1:4317";
        web.enable = true;
        web.url = "https://blixard.example.org";
      });
  testTokenProtectsAnAddressInSettings =
    is tokenFile
      (tables {
        settings.metrics.listen = "[::]:9000";
        metrics.tokenFile = tokenFile;
      }).metrics.token_file;
  testMetricsPortIsOpenedOnRequest = is [ [ ] [ 9440 ] ] [
    (withMetrics { }).networking.firewall.allowedTCPPorts
    (withMetrics { openFirewall = true; }).networking.firewall.allowedTCPPorts
  ];
  testOpenMetricsWithoutTokenWarn = is [ true false ] (
    map (options: lib.any (lib.hasInfix "metrics.tokenFile") (withMetrics options).warnings) [
      { openFirewall = true; }
      {
        openFirewall = true;
        inherit tokenFile;
      }
    ]
  );
  testRulesAndDashboardAreExported = is [ true "blixard" ] [
    (lib.hasInfix "alert: BlixardNodeDown" (builtins.readFile monitoring.alertRules))
    (lib.importJSON monitoring.grafanaDashboard).uid
  ];
}
