# Reads a guest's resource use through the metrics and `blixard top`, and requests the dashboard.
{ blixard, infra, ... }:
{
  nodes.machine = {
    imports = [
      ../host.nix
      blixard.nixosModules.blixard
    ];
    services.blixard = {
      metrics.enable = true;
      metrics.tokenFile = "/etc/metrics-token";
      metrics.vmLabels = [ "team" ];
      # Nothing listens here.
      tracing.endpoint = "http://127.0.0.1:4317";
      web.enable = true;
      web.url = "https://blixard.example.org";
    };
    virtualisation.additionalPaths = infra.sources ++ infra.runners { hello = blixard.vmProfiles.minimal; };
    environment.etc."metrics-token".source = builtins.toFile "metrics-token" "token-of-the-test\n";
    environment.etc."infra/flake.nix".source = "${infra.flake "{ hello = blixard.vmProfiles.minimal; }"}/flake.nix";
  };
}
