blixard: version: {
  imports = [ blixard.vmProfiles.minimal ];
  environment.etc."version".text = version;
  system.stateVersion = "26.05";
  blixard.vm.volumesWithFixedOwners = [
    "first"
    "second"
  ];
  blixard.vm = {
    volumes =
      map
        (name: {
          inherit name;
          sizeMib = 32;
          mountPoint = "/srv/${name}";
        })
        [
          "first"
          "second"
        ];
    update.rollbackData = true;
    backup.to = "local";
    backup.schedule = null;
    backup.keep.last = 2;
  };
}
