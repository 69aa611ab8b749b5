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
  users.groups.notes = { };
  users.users.notes = {
    isSystemUser = true;
    group = "notes";
    home = "/opt/notes";
    createHome = true;
  };
  blixard.vm = {
    renamedFrom = if isRenamed then "db" else null;
    volumes = [
      (volume "first")
      (volume "second" // (if isRenamed then rename else { }))
    ];
    # The automatic size would not fit on the machine with its copies.
    state = "64MiB";
    persistent = [ "/home" ];
    generatedSecrets.key = { };
    update.rollbackData = true;
    backup.to = "local";
    backup.schedule = null;
    backup.keep.last = 2;
    backup.verify.cron = "0 5 29 2 *";
  };
}
