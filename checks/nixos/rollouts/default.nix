# Scales a group of replicas, updates it one replica at a time, and rolls the update back. Then one replica surges.
{
  blixard,
  infra,
  lib,
  ...
}:
let
  # `update` and `replicas` are not part of the runner, so the machine needs one runner for each version.
  runnersOf =
    version:
    infra.runners {
      web = {
        imports = [ blixard.vmProfiles.web ];
        environment.etc."version".text = version;
        services.openssh.enable = true;
        blixard.vm = {
          replicas = 1;
          secrets = [ "key" ];
          ports.http = {
            port = 80;
            publish = 8080;
          };
          health.checks = [
            {
              kind = "tcp";
              port = 80;
            }
          ];
        };
      };
    };
  flake = version: replicas: keys: {
    source = "${
      infra.flakeWith ''blixard.deployment.onFailure = "revert-all";'' ''
        {
          web = {
            imports = [ blixard.vmProfiles.web ];
            environment.etc."version".text = "${version}";
            services.openssh.enable = true;
            blixard.vm = {
              replicas = ${toString replicas};
              update.minHealthyMs = "1s";
              secrets = [ "key" ];
              ${keys}
              ports.http = { port = 80; publish = 8080; };
              health.checks = [ { kind = "tcp"; port = 80; } ];
            };
          };
        }
      ''
    }/flake.nix";
  };
in
{
  nodes.machine = {
    imports = [
      ../host.nix
      blixard.nixosModules.blixard
    ];
    services.blixard.bridge.enable = lib.mkForce false;
    virtualisation.memorySize = 6144;
    virtualisation.additionalPaths = infra.sources ++ runnersOf "one" ++ runnersOf "two";
    environment.etc = {
      "single/flake.nix" = flake "one" 1 "";
      "scaled/flake.nix" = flake "one" 2 "";
      "updated/flake.nix" = flake "two" 2 "";
      "labelled/flake.nix" = flake "one" 1 ''update.strategy = "surge"; labels = { tier = "gold"; "blixard/ipv6" = "false"; };'';
    };
  };
}
