# Snapshots, backups, a rehearsal, a rollback with data and a rename, for a guest with `state` and two volumes.
{ blixard, infra, ... }:
let
  versions = [
    "one"
    "two"
    "renamed"
  ];
  nameIn = version: if version == "renamed" then "ledger" else "db";
  policy = ''
    blixard.cluster = blixard.lib.mkCluster {
      backupRepositories.default.local = { url = "/srv/backups"; secret = "restic"; check.parts = 2; uploadKibPerSecond = 50000; };
      backup.repository = { url = "/srv/cluster-backups"; secret = "restic"; };
      backup.schedule.cron = "* * * * *";
      backup.keep.last = 1;
    };
  '';
  flake = version: {
    name = "${version}/flake.nix";
    value.source = "${infra.flakeWith policy ''{ ${nameIn version} = import (blixard + "/checks/nixos/data/guest.nix") blixard "${version}"; }''}/flake.nix";
  };
in
{
  nodes.machine = {
    imports = [
      ../host.nix
      blixard.nixosModules.blixard
    ];
    environment.etc = builtins.listToAttrs (map flake versions);
    virtualisation.additionalPaths =
      infra.sources
      ++ builtins.concatMap (version: infra.runners { ${nameIn version} = import ./guest.nix blixard version; }) versions;
  };
}
