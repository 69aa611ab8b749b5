# Forms a cluster of three machines and deploys a guest. Its host is then switched to a new configuration, and crashed.
{
  blixard,
  infra,
  lib,
  ...
}:
let
  node =
    {
      hasGuest ? false,
      hasTokenFile ? false,
    }:
    { config, ... }:
    {
      imports = [
        ../host.nix
        blixard.nixosModules.blixard
      ];
      services.blixard = {
        openFirewall = true;
        settings.host = {
          memory_reserve_mib = "1GiB";
          memory_overcommit_percent = 150;
        };
        settings.cluster = {
          listen = "[::]:7440";
          advertise = "${config.networking.hostName}:7440";
        };
        join.tokenFile = lib.mkIf hasTokenFile "/run/blixard-token";
      };
      # The test starts the daemon after it has written the token file.
      systemd.services.blixardd.wantedBy = lib.mkIf hasTokenFile (lib.mkForce [ ]);
      specialisation.labelled.configuration.services.blixard.settings.node.labels.switched = "yes";
      virtualisation = {
        # Only the builder has the guest's closure. The other nodes must import it to their disks.
        additionalPaths = lib.optionals hasGuest (
          infra.sources ++ infra.runners { hello = blixard.vmProfiles.minimal; }
        );
        writableStoreUseTmpfs = false;
        memorySize = if hasGuest then 4096 else 3072;
      };
    };
in
{
  nodes = {
    alpha = {
      imports = [ (node { hasGuest = true; }) ];
      environment.etc."infra/flake.nix".source =
        "${infra.flake "{ hello = blixard.vmProfiles.minimal; }"}/flake.nix";
    };
    beta = node { hasTokenFile = true; };
    gamma = node { };
  };
}
