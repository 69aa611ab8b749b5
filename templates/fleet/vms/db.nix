{
  # `web` reaches this VM by the name `db`, from any host.
  blixard.vm.ports.sql.port = 5432;
  # The NixOS release at the first deployment. Do not change it later: it describes the data on the volume.
  system.stateVersion = "26.05";
}
