blixard: {
  imports = [ blixard.vmProfiles.minimal ];
  system.stateVersion = "26.05";
  blixard.profiles.minimal.volumesWithFixedOwners = [ "data" ];
  blixard.vm = {
    placement.move = "live";
    volumes = [
      {
        name = "data";
        sizeMib = 32;
        mountPoint = "/srv/data";
      }
      {
        name = "scratch";
        kind = "ephemeral";
        sizeMib = 32;
        mountPoint = "/srv/scratch";
      }
    ];
  };
}
