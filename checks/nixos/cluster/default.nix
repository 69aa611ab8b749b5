# Three machines: founded, joined, deployed to and switched; one dies, and its guest runs on another.
{
  blixard,
  infra,
  lib,
  ...
}:
let
  node =
    {
      founds ? false,
    }:
    { config, ... }:
    {
      imports = [
        ../host.nix
        blixard.nixosModules.blixard
      ];
      services.blixard = {
        openFirewall = true;
        settings.cluster = {
          listen = "[::]:7440";
          advertise = "${config.networking.hostName}:7440";
        };
        join.tokenFile = lib.mkIf (!founds) "/run/blixard-token";
      };
      # Those that join wait for their token.
      systemd.services.blixardd.wantedBy = lib.mkIf (!founds) (lib.mkForce [ ]);
      specialisation.labelled.configuration.services.blixard.settings.node.labels.switched = "yes";
      virtualisation = {
        # Only the builder has the guest. The others must import it, onto their disks.
        additionalPaths = lib.optionals founds (
          infra.sources ++ infra.runners { hello = blixard.vmProfiles.minimal; }
        );
        writableStoreUseTmpfs = false;
        memorySize = if founds then 4096 else 3072;
      };
    };
in
{
  nodes = {
    alpha = {
      imports = [ (node { founds = true; }) ];
      environment.etc."infra/flake.nix".source =
        "${infra.flake "{ hello = blixard.vmProfiles.minimal; }"}/flake.nix";
    };
    beta = node { };
    gamma = node { };
  };
}
