# Updates a guest on another machine, with few kept generations, and then moves it to the host's store.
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
      services.blixard = {
        openFirewall = true;
        bridge.enable = lib.mkForce false;
        settings = {
          cluster.listen = "[::]:7440";
          cluster.advertise = "${config.networking.hostName}:7440";
          evaluation.jobs = 2;
          storage.keep_generations = 2;
          storage.gc_below_mib = "1000GiB";
        };
      };
      virtualisation.writableStoreUseTmpfs = false;
    };
  versions = [
    "one"
    "two"
    "shared"
  ];
  flake = version: {
    name = "${version}/flake.nix";
    value.source = "${infra.flake ''{ web = import (blixard + "/checks/nixos/updates/guest.nix") blixard "${version}"; }''}/flake.nix";
  };
in
{
  nodes.host = common;
  nodes.builder = {
    imports = [ common ];
    services.blixard.roles = [
      "server"
      "builder"
    ];
    environment.etc = builtins.listToAttrs (map flake versions);
    virtualisation.additionalPaths =
      infra.sources
      ++ builtins.concatMap (version: infra.runners { web = import ./guest.nix blixard version; }) versions;
  };
}
