# Facts about a guest's state and its secret files, in the format of expected.nix.
inputs:
let
  inherit (import ./machines.nix inputs) lib guest;
  inherit (inputs.blixard) vmProfiles;
  is = expected: expr: { inherit expr expected; };

  # Each warning about lost state, as "OWNER PATH".
  lost =
    modules:
    map toString (
      lib.remove null (map (builtins.match "web: (.*) stores data in ([^,]*),.*") (guest modules).config.warnings)
    );
  state.blixard.vm.state = "1GiB";
  noState.blixard.vm.state = null;
  configOf = modules: (guest modules).config;
  specOf = modules: (configOf modules).blixard.vm.spec;
  # Each volume, as "NAME KIND SIZE".
  volumesOf = modules: map (volume: "${volume.name} ${volume.kind} ${toString volume.sizeMib}") (specOf modules).volumes;
  automatic = "state local 4096";
  # The source of each bind mount.
  bindsOf =
    modules: lib.mapAttrs (_: mount: mount.device) (lib.filterAttrs (_: mount: lib.elem "bind" mount.options) (configOf modules).fileSystems);
  keep = paths: { blixard.vm.persistent = paths; };
  discard = paths: { blixard.vm.disposable = paths; };
  skippedByAgent =
    modules: lib.mapNullable (lib.splitString ":") (configOf modules).systemd.services.blixard-guest.environment.BLIXARD_DISPOSABLE or null;
  # "refuses" or "records" another version of the data, or "absent".
  versionGuardOf =
    modules:
    let
      script = (configOf modules).systemd.services.blixard-state-version.serviceConfig.ExecStart.text or null;
    in
    if script == null then
      "absent"
    else if lib.hasInfix "system.stateVersion = " script then
      "refuses"
    else
      "records";
  dataAt = mountPoint: {
    inherit mountPoint;
    name = "data";
    sizeMib = 16;
  };
  volumeAt = mountPoint: { blixard.vm.volumes = [ (dataAt mountPoint) ]; };
  renamed.blixard.vm = {
    renamedFrom = "db";
    volumes = lib.singleton {
      name = "photos";
      renamedFrom = "media";
      sizeMib = 16;
      mountPoint = "/srv";
    };
  };
  bind = device: {
    fileSystems."/var/lib" = {
      inherit device;
      fsType = "none";
      options = [ "bind" ];
    };
  };

  app.systemd.services.app.serviceConfig.StateDirectory = "app app/cache";
  ntfy.services.ntfy-sh = {
    enable = true;
    settings.base-url = "http://ntfy";
  };
  gitea.services.gitea = {
    enable = true;
    database.type = "postgres";
  };
  giteaInSrv.services.gitea = {
    enable = true;
    stateDir = "/srv/gitea";
  };
  postgresql.services.postgresql.enable = true;
  grafana.services.grafana.enable = true;
  applications.imports = [
    ntfy
    gitea
    grafana
    {
      services.mongodb.enable = true;
      # MongoDB's own package is unfree.
      services.mongodb.package = inputs.nixpkgs.legacyPackages.x86_64-linux.hello;
    }
  ];
in
lib.runTests {
  testServiceWithStateGetsTheVolume = is [ [ automatic ] [ automatic ] [ automatic ] ] (
    map volumesOf [
      [ postgresql ]
      [ (keep [ "/home" ]) ]
      [ app { blixard.vm.task = true; } ]
    ]
  );
  testStatelessGuestGetsNoVolume = is [ [ ] [ ] [ ] [ "store ephemeral 20480" ] [ ] ] (
    map volumesOf [
      [ vmProfiles.web { services = lib.genAttrs [ "openssh" "unbound" ] (_: { enable = true; }); } ]
      [ vmProfiles.worker ]
      [ app (discard [ "/var/lib/app" ]) { blixard.vm.replicas = 2; } ]
      [ vmProfiles.builder ]
      [ postgresql noState ]
    ]
  );
  testOnlyTheAutomaticVolumeGrows = is [ "state" null ] (
    map (modules: (specOf modules).labels."blixard/growing-volume" or null) [ [ app ] [ app state ] ]
  );
  testExplicitSizeKeepsTheSameVolume = is (specOf [ app ]).volumes (specOf [ app { blixard.vm.state = "4GiB"; } ]).volumes;
  testVolumeBesideRbdIsRbd = is [ [ "data rbd 16" "state rbd 4096" ] [ "data rbd 16" "state rbd 1024" ] ] (
    map (module: volumesOf [ module { blixard.vm.volumes = [ (dataAt "/data" // { kind = "rbd"; }) ]; } ]) [ { } state ]
  );
  testDirectoriesOutsideVarAreBound = is (lib.replicate 3 { "/srv/gitea" = "/var/persistent/srv/gitea"; }) (
    map (module: bindsOf [ giteaInSrv module ]) [ { } state (volumeAt "/var") ]
  );
  testOwnVolumeAtVarIsEnough = is [ "data local 16" ] (volumesOf [ giteaInSrv (volumeAt "/var") ]);
  testBindPrecedesActivation = is true (configOf [ giteaInSrv ]).fileSystems."/srv/gitea".neededForBoot;
  testDirectoryOnAnotherVolumeIsNotBound = is { } (bindsOf [ giteaInSrv (volumeAt "/srv") (keep [ "/srv/other" ]) ]);
  testOnlyTheOutermostDirectoryIsBound = is [ "/srv" ] (lib.attrNames (bindsOf [ giteaInSrv (keep [ "/srv/" ]) ]));
  testTargetOfALinkIsBound = is [ "/opt/app" ] (
    lib.attrNames (bindsOf [ app { systemd.tmpfiles.rules = [ "L /var/lib/app - - - - /opt/app" ]; } ])
  );
  testBoundDatabaseDirectoryBelongsToItsUser =
    is "postgres"
      (configOf [ postgresql { services.postgresql.dataDir = "/srv/pg"; } ]).systemd.tmpfiles.settings."00-blixard-state"."/srv/pg".z.user;
  testOwnTmpfsStillWarns = is [ [ ] [ "app.service /var/lib/app" ] ] (
    map (describe: describe [ app { fileSystems."/var/lib/app".fsType = "tmpfs"; } ]) [ volumesOf lost ]
  );
  testOtherDisksKeepTheirLetters = is [ "data.img" "own.img" ] (
    lib.take 2 (
      lib.catAttrs "image"
        (configOf [
          (volumeAt "/data")
          { microvm.volumes = lib.mkAfter [ { image = "own.img"; mountPoint = "/own"; size = 8; } ]; }
          { blixard.vm.identity.enable = false; }
        ]).microvm.volumes
    )
  );
  testInterfacesKeepTheirNames = is [ true false ] (
    map (
      module:
      lib.any (package: lib.hasInfix "shift=1" package.text or "")
        (configOf [
          module
          {
            blixard.vm.hypervisor = "cloud-hypervisor";
            blixard.vm.interfaces = [ { kind = "tap"; id = "vm-web"; mac = "02:00:00:00:00:02"; } ];
          }
        ]).services.udev.packages
    ) [ app { } ]
  );

  testAgentSkipsDisposablePaths = is [ ] (
    lib.subtractLists (skippedByAgent [ (discard [ "/var/lib/app/" ]) { systemd.tmpfiles.rules = [ "f+ /srv/page - - - - text" ]; } ]) [
      "/srv/page"
      "/var/lib/app"
      "/var/lib/private/app"
      "/var/lib/unbound"
      "/var/lib/nixos"
      "/etc"
    ]
  );
  testAgentSearchesNeitherTasksNorWithoutState = is [ null null ] (map skippedByAgent [ [ noState ] [ vmProfiles.worker ] ]);
  testLabelNamesTheDisposablePaths = is [ null "/a:/b" "/" ] (
    map (module: (specOf [ module ]).labels."blixard/disposable" or null) [
      { }
      (discard [ "/a" "/${lib.strings.replicate 5000 "x"}" "/b/" ])
      noState
    ]
  );

  testOnlyAnImplicitStateVersionIsRefused = is [ "refuses" "refuses" "records" "absent" ] (
    map versionGuardOf [
      [ app ]
      [ noState (volumeAt "/var") ]
      [ app { system.stateVersion = lib.mkDefault "25.11"; } ]
      [ ]
    ]
  );

  testEachLostDirectoryIsNamedOnce = is [
    "mongodb.service /var/db/mongodb"
    "gitea.service /var/lib/gitea"
    "grafana.service /var/lib/grafana"
    "postgresql.service /var/lib/postgresql"
    "ntfy-sh.service /var/lib/private/ntfy-sh"
  ] (lost [ applications noState ]);
  testRenamedVolumeKeepsItsLabel = is [ "db" "media" "media" "/srv" ] (
    let
      inherit ((guest [ renamed ]).config.blixard.vm) spec mountPoints;
      volume = lib.head spec.volumes;
    in
    [
      spec.renamedFrom
      volume.renamedFrom
      volume.label
      mountPoints.photos
    ]
  );
  testStateKeepsThemAll = is [ [ ] [ ] ] (map (module: lost [ applications module ]) [ { } state ]);
  testSideDatabaseIsFound = is [ "postgresql.service /var/lib/postgresql" ] (lost [ noState gitea (volumeAt "/var/lib/gitea") ]);
  testSimilarMountPointKeepsNothing = is [ "app.service /var/lib/app" ] (lost [ noState app (volumeAt "/var/lib/ap") ]);
  testDisposablePathsDoNotWarn = is [ ] (lost [
    noState
    app
    ntfy
    { blixard.vm.disposable = [ "/var/lib/app/" "/var/lib/ntfy-sh" ]; }
  ]);
  testBindMountIsAsLastingAsItsSource = is [ 0 1 1 ] (
    map (source: lib.length (lost [ noState app (volumeAt "/data") (bind source) ])) [ "/data/lib" "/srv/lib" "/var/lib" ]
  );
  testContainersAndTmpfilesAreFound = is [ "/srv/app" "/srv/my site" ] (lib.attrNames (bindsOf [
    {
      systemd.tmpfiles.rules = [ "d '/srv/my site' 0750 www www" "d /srv/root 0755 root root" ];
      virtualisation.oci-containers.containers.app = {
        image = "app";
        volumes = [ "/srv/app:/data" "/srv/config:/config:ro" "named:/named" "/anonymous" ];
      };
    }
  ]));

  testOnlyAVolumeWithAHomeIsMountedEarly = is [ true false ] (
    map (path: (guest [ grafana (volumeAt path) ]).config.fileSystems.${path}.neededForBoot) [ "/var/lib/grafana" "/data" ]
  );

  testSecretFileDeclaresItsSecretOnce =
    is [ "both" "file" ]
      (guest [
        {
          blixard.vm = {
            secrets = [ "both" ];
            credentials.local = "web/local";
            secretFiles = lib.genAttrs [ "both" "file" "local" ] (_: { });
          };
        }
      ]).config.blixard.vm.spec.secrets;
}
