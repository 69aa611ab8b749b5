# To use packages, begin this file with `{ pkgs, ... }:`.
{
  # `web` reaches this VM by the name `db`, from any host.
  blixard.vm.ports.sql.port = 5432;
}
