# Facts about a guest's state and its secret files, in the format of expected.nix.
inputs:
let
  inherit (import ./machines.nix inputs) lib guest;
  is = expected: expr: { inherit expr expected; };

  # Each warning about lost state, as "OWNER PATH".
  lost =
    modules:
    map toString (
      lib.remove null (map (builtins.match "web: (.*) stores data in ([^,]*),.*") (guest modules).config.warnings)
    );
  state.blixard.vm.state = "1GiB";
  volumeAt = mountPoint: {
    blixard.vm.volumes = [
      {
        inherit mountPoint;
        name = "data";
        sizeMib = 16;
      }
    ];
  };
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
  testEachLostDirectoryIsNamedOnce = is [
    "mongodb.service /var/db/mongodb"
    "gitea.service /var/lib/gitea"
    "grafana.service /var/lib/grafana"
    "postgresql.service /var/lib/postgresql"
    "ntfy-sh.service /var/lib/private/ntfy-sh"
  ] (lost [ applications ]);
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
  testStateKeepsThemAll = is [ ] (lost [ applications state ]);
  testSideDatabaseIsFound = is [ "postgresql.service /var/lib/postgresql" ] (lost [ gitea (volumeAt "/var/lib/gitea") ]);
  testSimilarMountPointKeepsNothing = is [ "app.service /var/lib/app" ] (lost [ app (volumeAt "/var/lib/ap") ]);
  testDisposablePathsDoNotWarn = is [ ] (lost [
    app
    ntfy
    { blixard.vm.disposable = [ "/var/lib/app/" "/var/lib/ntfy-sh" ]; }
  ]);
  testBindMountIsAsLastingAsItsSource = is [ 0 1 1 ] (
    map (source: lib.length (lost [ app (volumeAt "/data") (bind source) ])) [ "/data/lib" "/srv/lib" "/var/lib" ]
  );
  testDirectoriesOutsideTheVolumeWarn = is [ "the container app /srv/app" "the user www /srv/my site" ] (lost [
    state
    {
      systemd.tmpfiles.rules = [ "d '/srv/my site' 0750 www www" "d /srv/root 0755 root root" ];
      virtualisation.oci-containers.containers.app = {
        image = "app";
        volumes = [ "/srv/app:/data" "/srv/config:/config:ro" "named:/named" "/anonymous" ];
      };
    }
  ]);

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
