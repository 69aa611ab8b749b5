blixard: version:
let
  isRenamed = version == "renamed";
  volume = name: {
    inherit name;
    sizeMib = 32;
    mountPoint = "/srv/${name}";
  };
  rename = {
    name = "archive";
    renamedFrom = "second";
  };
in
{
  imports = [ blixard.vmProfiles.minimal ];
  environment.etc."version".text = version;
  system.stateVersion = "26.05";
  blixard.vm = rec {
    renamedFrom = if isRenamed then "db" else null;
    volumes = [
      (volume "first")
      (volume "second" // (if isRenamed then rename else { }))
    ];
    volumesWithFixedOwners = builtins.catAttrs "name" volumes;
    generatedSecrets.key = { };
    update.rollbackData = true;
    backup.to = "local";
    backup.schedule = null;
    backup.keep.last = 2;
    backup.verify.cron = "0 5 29 2 *";
  };
}
