{ blixard, ... }:
{
  imports = [
    blixard.vmProfiles.lean
    # PostgreSQL on a volume.
    blixard.vmProfiles.database
  ];

  # The database `app` and its user. The first deployment generates the password as the secret `db-app`.
  blixard.profiles.database.databases.app = { };
  # `web` reaches this port by the name `db`.
  blixard.vm.ports.sql.port = 5432;
}
