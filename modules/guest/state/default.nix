# The volume for a guest's state, and the warnings about state that a restart would still erase.
{
  config,
  extendModules,
  lib,
  options,
  pkgs,
  ...
}:
let
  cfg = config.blixard.vm;
  units = import ../../units.nix { inherit lib; };
  inherit (import ./layout.nix) stateMount bindRoot idsDirectory;
  inherit (import ./paths.nix { inherit lib; }) normalize covers coveredBy;
  directories = import ./directories.nix { inherit config lib; };
  losses = import ./losses.nix { inherit config lib options; };
  hasSystemdInitrd = import ../has-systemd-initrd.nix options;

  # NixOS derives services from the file systems, so the file systems cannot depend on the services of the same
  # evaluation. The probe is the guest without the automatic volume and the bind mounts. Only its declarations are read.
  probe = extendModules {
    modules = lib.singleton {
      _module.args.pkgs = lib.mkOverride 1 pkgs;
      # The guest itself is checked.
      _module.check = lib.mkOverride 1 false;
      # Prevents NixOS's warning.
      system.stateVersion = lib.mkOverride 1450 lib.trivial.release;
      blixard.vm.detectedState = lib.mkOverride 0 {
        needsVolume = false;
        keepsIds = false;
        usesRbd = false;
        binds = [ ];
        users = { };
      };
    };
  };
  detected = cfg.detectedState;

  # Placement and quotas count the full size, and the host doubles it as it fills.
  initialSizeMib = 4096;
  hasSize = lib.isInt cfg.state;
  wantsVolume = cfg.state == "auto" && detected.needsVolume;
  hasVolume = hasSize || cfg.hasAutomaticVolume;
  binds = lib.optionals (cfg.state != null) detected.binds;

  # Each runs the guest more than once, and the instances cannot share a volume.
  conflicts = lib.attrNames (
    lib.filterAttrs (_: applies: applies) {
      "blixard.vm.replicas" = cfg.replicas != null;
      "blixard.vm.update.strategy = \"surge\"" = cfg.update.strategy == "surge";
      "blixard.vm.placement.onPartition = \"replace\"" = cfg.placement.onPartition == "replace";
    }
  );
  conflictMessage =
    let
      settings = lib.concatStringsSep " and " conflicts;
      stores = lib.concatMapStringsSep ", and " ({ owner, path }: "${owner} stores data in ${path}") detected.keepable;
      paths = lib.concatMapStringsSep " " ({ path, ... }: builtins.toJSON path) detected.keepable;
      keep =
        if conflicts == [ "blixard.vm.replicas" ] then
          ''give each replica its own volume with blixard.vm.state = "4GiB"''
        else
          "remove ${settings}";
    in
    if detected.keepable != [ ] then
      "blixard.vm.state: ${stores}, but a guest with ${settings} gets no automatic volume. To keep the data, ${keep}. If it may be lost, set blixard.vm.disposable = [ ${paths} ]."
    else
      "blixard.vm.state: the owners of the files on ${lib.concatStringsSep ", " detected.withChangingOwners} are recorded in ${idsDirectory}, but a guest with ${settings} gets no automatic volume. To keep them, ${keep}. If the owners have a fixed uid and gid, add the volume to blixard.vm.volumesWithFixedOwners.";

  # Replicas have no host name, so `mkMicrovms` passes the name of the attribute.
  vmName = config._module.args.blixardVmName or config.networking.hostName;
  mountPoints = map (mount: normalize mount.mountPoint) (cfg.volumes ++ cfg.shares);
  fix = if cfg.state == null then "remove blixard.vm.state = null" else "mount one of blixard.vm.volumes there";
  lossWarning =
    { owner, path }:
    "${vmName}: ${owner} stores data in ${path}, which is in memory and is erased at each restart. To keep it, ${fix}. If it may be lost, add the path to blixard.vm.disposable.";

  # Activation runs before the mounts that follow the scripted initrd, so it cannot set these owners.
  homeOwners = lib.optionals (!hasSystemdInitrd) (
    map (user: lib.nameValuePair user.home { z = { user = user.name; inherit (user) group; mode = user.homeMode; }; }) (
      lib.filter (user: lib.elem (normalize user.home) binds) directories.usersWithHome
    )
  );
  isSystemPath = path: lib.elem (normalize path) [ "/" "/etc" ] || coveredBy [ "/dev" "/nix" "/proc" "/run" "/sys" ] path;
in
{
  imports = [
    ./search.nix
    ./version.nix
  ];

  options.blixard.vm = {
    state = lib.mkOption {
      type = lib.types.nullOr (lib.types.either (lib.types.enum [ "auto" ]) (units.size lib.types.ints.positive));
      default = "auto";
      example = "20GiB";
      apply = value: if value == "auto" then value else units.toMebibytes "blixard.vm.state" value;
      description = "The volume named `state` at `/var`, which keeps the data of services and the IDs of users and groups. With `\"auto\"`, only a guest with state gets it, and it starts with 4 GiB and grows as it fills. A size, in MiB or with a unit, is fixed. With `null`, there is no such volume, and a restart erases the data.";
    };
    persistent = lib.mkOption {
      type = lib.types.listOf lib.types.path;
      default = [ ];
      example = [ "/home" ];
      description = "Directories to keep on the volume `state`, in addition to those that evaluation detects.";
    };
    disposable = lib.mkOption {
      type = lib.types.listOf lib.types.path;
      default = [ ];
      example = [ "/var/lib/redis" ];
      description = "Paths whose contents may be lost at a restart. They are no reason for the volume `state`, and their files do not block a deployment.";
    };
    volumesWithFixedOwners = lib.mkOption {
      type = lib.types.listOf lib.types.str;
      default = [ ];
      example = [ "data" ];
      description = "Names of volumes whose files all belong to users and groups with a fixed `uid` and `gid`. With any other persistent volume, the guest must keep `${idsDirectory}`, and gets the volume `state` for it.";
    };

    detectedState = lib.mkOption {
      type = lib.types.raw;
      internal = true;
      description = "The result of losses.nix for the guest without the automatic volume and the bind mounts.";
    };
    hasAutomaticVolume = lib.mkOption {
      type = lib.types.bool;
      internal = true;
      description = "Whether the guest gets the volume `state` without asking for it.";
    };
    stateLabels = lib.mkOption {
      type = lib.types.attrsOf lib.types.str;
      internal = true;
      default = { };
      description = "The labels that describe the guest's state to the daemon.";
    };
  };

  config = {
    blixard.vm = {
      detectedState = import ./losses.nix {
        inherit lib;
        inherit (probe) config options;
      };
      hasAutomaticVolume = wantsVolume && conflicts == [ ];
      stateLabels = lib.mkIf cfg.hasAutomaticVolume { "blixard/growing-volume" = "state"; };
      # Last, so that the other disks keep their letters.
      volumes = lib.mkIf hasVolume (
        lib.mkAfter [
          {
            name = "state";
            # A local volume would keep the VM from failing over with its other volumes.
            kind = if detected.usesRbd then "rbd" else "local";
            sizeMib = if hasSize then cfg.state else initialSizeMib;
            mountPoint = stateMount;
          }
        ]
      );
    };
    # The host stores the journal. On the volume, it would take a tenth of the space and enlarge every backup.
    services.journald = lib.mkIf hasVolume (import ../journal-storage.nix options (lib.mkDefault "volatile"));
    # userborn has its only record of the IDs in these files.
    services.userborn.passwordFilesLocation = lib.mkIf (hasVolume && !config.services.userborn.static) (
      lib.mkDefault idsDirectory
    );

    # Activation creates homes and sets their owners. A later mount would hide them behind a directory of root.
    fileSystems = lib.mkMerge [
      (lib.genAttrs (lib.catAttrs "mountPoint" cfg.volumes) (mountPoint: {
        neededForBoot = lib.mkOverride 1400 (
          mountPoint == stateMount || lib.any (user: covers mountPoint user.home) directories.usersWithHome
        );
      }))
      # systemd creates a missing source.
      (lib.genAttrs binds (path: {
        device = bindRoot + path;
        fsType = "none";
        options = [ "bind" ];
        neededForBoot = hasSystemdInitrd;
      }))
    ];
    systemd.tmpfiles.settings = lib.mkIf (binds != [ ]) {
      "00-blixard-state" =
        lib.listToAttrs homeOwners
        // lib.mapAttrs (_: user: { z = { inherit user; mode = "0700"; }; }) detected.users
        # The copies of the parents lack the permissions of the originals.
        // { ${bindRoot}.z.mode = "0700"; };
    };

    # The kernel sends this event when the host enlarges a disk of the running guest.
    services.udev.extraRules = lib.mkIf cfg.hasAutomaticVolume ''
      ACTION=="change", SUBSYSTEM=="block", KERNEL=="vd*", ENV{RESIZE}=="1", RUN+="${config.systemd.package}/bin/systemctl --no-block restart blixard-grow-state.service"
    '';
    systemd.services = lib.mkIf cfg.hasAutomaticVolume {
      blixard-grow-state = {
        description = "Grow the file system of the volume state";
        serviceConfig = {
          Type = "oneshot";
          ExecStart = "${config.systemd.package}/lib/systemd/systemd-growfs ${stateMount}";
          # A further event restarts the unit.
          SuccessExitStatus = "SIGTERM";
        };
        unitConfig.StartLimitIntervalSec = 0;
      };
    };

    warnings =
      map lossWarning losses.lost
      ++
        lib.optional (losses.withChangingOwners != [ ])
          "${vmName}: ${idsDirectory} is not kept, so adding a user can change the owners of the files on ${lib.concatStringsSep ", " losses.withChangingOwners}. To keep it, ${fix}. If the owners have a fixed uid and gid, add the volume to blixard.vm.volumesWithFixedOwners.";

    assertions = [
      {
        assertion = conflicts != [ ] -> !wantsVolume;
        message = conflictMessage;
      }
      {
        assertion =
          hasVolume
          ->
            lib.count (path: path == stateMount) mountPoints <= 1
            && lib.count (volume: volume.name == "state") cfg.volumes == 1;
        message = "blixard.vm.state: it declares the volume `state` at ${stateMount}, but blixard.vm.volumes is overridden, or already uses that name or mount point; set the option to null, and list a volume at ${stateMount} yourself.";
      }
    ]
    ++ map (path: {
      assertion = !isSystemPath path;
      message = "blixard.vm.persistent: NixOS creates ${toString path} at each boot, so it cannot be kept; list the directories that hold data.";
    }) cfg.persistent
    ++ map (directory: {
      assertion = !lib.elem directory.link mountPoints;
      message = "blixard.vm.volumes: ${directory.owner} uses DynamicUser, so it cannot start with a volume or share at ${directory.link}; set the mountPoint to ${directory.path}.";
    }) directories.dynamic;
  };
}
