# Snapshots, backups, a rehearsal and a rollback with data, for a guest with two volumes.
{ blixard, infra, ... }:
let
  versions = [
    "one"
    "two"
  ];
  policy = ''
    blixard.cluster = blixard.lib.mkCluster {
      backupRepositories.default.local = { url = "/srv/backups"; secret = "restic"; };
      backup.repository = { url = "/srv/cluster-backups"; secret = "restic"; };
      backup.schedule.cron = "* * * * *";
      backup.keep.last = 1;
    };
  '';
  flake = version: {
    name = "${version}/flake.nix";
    value.source = "${infra.flakeWith policy ''{ db = import (blixard + "/checks/nixos/data/guest.nix") blixard "${version}"; }''}/flake.nix";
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
      ++ builtins.concatMap (version: infra.runners { db = import ./guest.nix blixard version; }) versions;
  };
}
