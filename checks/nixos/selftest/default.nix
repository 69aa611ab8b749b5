# Runs the self-test on two machines, first with a broken tunnel.
{
  blixard,
  infra,
  lib,
  ...
}:
let
  common =
    { config, ... }:
    {
      imports = [
        ../host.nix
        blixard.nixosModules.blixard
      ];
      # After the move, one machine has both guests.
      virtualisation.memorySize = 5120;
      services.blixard = {
        openFirewall = true;
        bridge.enable = lib.mkForce false;
        settings.cluster = {
          listen = "[::]:7440";
          advertise = "${config.networking.hostName}:7440";
        };
      };
    };
  policy = ''
    blixard.cluster = blixard.lib.mkCluster {
      backupRepositories.default.local = { url = "/srv/backups"; secret = "restic"; };
    };
  '';
in
{
  nodes.beta = common;
  nodes.alpha =
    { pkgs, ... }:
    let
      vm = number: host: targets: {
        name = "blixard-selftest-${toString number}";
        inherit host targets;
        inherit (pkgs.stdenv.hostPlatform) system;
        kvm = false;
      };
      runners = import ../../../nix/selftest/vms.nix blixard {
        tenant = "default";
        vms = [
          (vm 1 "alpha" [ "beta" ])
          (vm 2 "beta" [ ])
        ];
      };
    in
    {
      imports = [ common ];
      environment.systemPackages = [ (import ../../../nix/selftest { inherit pkgs blixard; }) ];
      environment.etc."infra/flake.nix".source = "${infra.flakeWith policy "{ }"}/flake.nix";
      virtualisation.additionalPaths = infra.sources ++ lib.attrValues runners;
    };
}
