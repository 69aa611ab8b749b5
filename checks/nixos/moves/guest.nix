blixard: {
  imports = [ blixard.vmProfiles.minimal ];
  system.stateVersion = "26.05";
  blixard.vm = {
    volumesWithFixedOwners = [ "data" ];
    placement.move = "live";
    # A restarting move needs a clean shutdown, which takes an emulated guest about the default of 30 seconds.
    stopTimeoutMs = "3m";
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
