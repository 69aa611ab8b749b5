# Facts about the defaults, the state and the runner of a guest, in the format of expected.nix.
inputs:
let
  inherit (import ./machines.nix inputs) lib guest sharedPackages;
  inherit (inputs) blixard;
  inherit (blixard) vmProfiles;
  is = expected: expr: { inherit expr expected; };

  volume = name: mountPoint: {
    inherit name mountPoint;
    sizeMib = 1;
  };
  data = volume "data" "/data";
  withVolumes = volumes: { blixard.vm = { inherit volumes; }; };
  withShare = readOnly: {
    blixard.vm.shares = [
      {
        inherit readOnly;
        tag = "media";
        source = "/srv/media";
        mountPoint = "/media";
        protocol = "virtiofs";
      }
    ];
  };

  # NixOS warns unless a module sets it.
  setsStateVersion =
    module:
    (guest [ module ]).options.system.stateVersion.highestPrio < (lib.mkOptionDefault null).priority;

  # The options of impermanence and preservation, which are not inputs.
  thirdParty.options =
    let
      anything = lib.mkOption {
        type = lib.types.attrsOf lib.types.anything;
        default = { };
      };
    in
    {
      preservation = anything;
      environment.persistence = anything;
    };
  ids = "/var/lib/nixos";
  noState.blixard.vm.state = lib.mkDefault null;
  warnsAboutIds = modules: lib.any (lib.hasInfix ids) (guest modules).config.warnings;
  # The names of the cases with that warning. Each case is added to a guest with a volume.
  casesThatWarn =
    cases:
    lib.attrNames (
      lib.filterAttrs (_: case: warnsAboutIds [ vmProfiles.minimal thirdParty (withVolumes [ data ]) noState case ]) cases
    );

  # Whether the kernel parameter for the closure's registration makes the runner refer to the system.
  registrationOf =
    module:
    map builtins.hasContext (lib.filter (lib.hasPrefix "regInfo=") (guest [ module ]).config.microvm.kernelParams);

  # Definitions of one list at several depths of imports.
  numbered = number: { blixard.vm.volumes = [ (volume "v${number}" "/v${number}") ]; };
  own = numbered "1" // { imports = [ (numbered "2") ]; };
  common = numbered "3" // { imports = [ (numbered "4") ]; };
  names = spec: lib.catAttrs "name" spec.volumes;
in
lib.runTests {
  testMemoryHasADefault = is 512 (guest [ ]).config.blixard.vm.spec.resources.memoryMib;
  testEqualMicrovmValueIsAccepted = is [ ] (
    lib.filter (one: !one.assertion) (guest [ { microvm.mem = 512; } ]).config.assertions
  );
  testWeakMicrovmValueYields = is 512 (guest [ { microvm.mem = lib.mkDefault 256; blixard.vm.memory = 512; } ]).config.microvm.mem;
  testMicrovmOptionsAreAdopted =
    let
      own.blixard.vm.stateShares = [ "db" ];
      own.microvm = {
        mem = lib.mkDefault 256;
        vcpu = 2;
        hypervisor = "cloud-hypervisor";
        volumes = [ { image = "/tank/var.img"; mountPoint = "/var"; size = 8; } ];
        shares = [ { tag = "db"; source = "/tank/db/"; mountPoint = "/db"; proto = "virtiofs"; } ];
      };
      inherit ((guest [ own ]).config.blixard.vm) spec;
    in
    is [ 256 2 "cloud-hypervisor" "microvm" [ "var-img" ] [ true ] ] [
      spec.resources.memoryMib
      spec.resources.vcpus
      spec.hypervisor
      spec.account.user
      (names spec)
      (lib.catAttrs "state" spec.shares)
    ];

  testStatelessGuestHasAStateVersion = is [ true true true true ] (
    map setsStateVersion [
      { }
      (withVolumes [ (data // { kind = "ephemeral"; }) ])
      (withShare true)
      { blixard.vm.shareHostStore = true; }
    ]
  );
  testStatefulGuestChoosesItsStateVersion = is [ false false false ] (
    map setsStateVersion [
      { imports = [ noState (withVolumes [ data ]) ]; }
      (withShare false)
      { imports = [ noState vmProfiles.database (withVolumes [ data ]) ]; }
    ]
  );
  testStateVolumeNeedsNoStateVersion = is [ true true ] (
    map setsStateVersion [
      { services.postgresql.enable = true; }
      { blixard.vm.state = "1GiB"; }
    ]
  );
  testOwnDefaultStateVersionWins =
    is "25.11"
      (guest [ { system.stateVersion = lib.mkDefault "25.11"; } ]).config.system.stateVersion;

  testLostUserIdsWarn = is [ "disabled" "ephemeral" "nothing" "otherDirectory" ] (casesThatWarn {
    nothing = { };
    ephemeral = withVolumes [ (volume "ids" ids // { kind = "ephemeral"; }) ];
    otherDirectory.environment.persistence."/data".directories = [ "/var/lib/nix" ];
    disabled.environment.persistence."/data" = {
      enable = false;
      directories = [ ids ];
    };
  });
  testKeptUserIdsDoNotWarn = is [ ] (casesThatWarn {
    volume = withVolumes [ (volume "ids" ids) ];
    state.blixard.vm.state = 16;
    automatic.blixard.vm.state = "auto";
    fixedOwners.blixard.vm.volumesWithFixedOwners = [ "data" ];
    parentVolume = withVolumes [ (volume "var" "/var") ];
    bindMount.fileSystems."/var/lib" = {
      device = "/data/lib";
      fsType = "none";
    };
    mountUnit.systemd.mounts = [ { where = ids; } ];
    impermanence.environment.persistence."/data".directories = [ { directory = ids; } ];
    preservation.preservation = {
      enable = true;
      preserveAt."/data".directories = [ { directory = "/var/lib"; } ];
    };
  });
  testLostUserIdsWarnWithoutAProfile = is true (warnsAboutIds [ noState (withVolumes [ data ]) ]);
  testDatabaseHasFixedOwners = is false (warnsAboutIds [ noState vmProfiles.database ]);

  testOnlyGuestOnHostStoreRefersToItsRegistration = is [ [ false ] [ false ] [ true ] ] (
    map registrationOf [
      { }
      {
        imports = [ vmProfiles.builder ];
        blixard.profiles.builder.authorizedKeys = [ "ssh-ed25519 AAAA" ];
      }
      { blixard.vm.shareHostStore = true; }
    ]
  );

  testWorkerFindsTheSystemsPrograms = is true (
    lib.hasInfix "/run/current-system/sw/bin"
      (guest [ vmProfiles.worker ]).config.systemd.services.blixard-worker.environment.PATH
  );

  testMkMicrovmsKeepsTheOrderOfLists = is (names (guest [ own common ]).config.blixard.vm.spec) (
    names (blixard.lib.mkMicrovms { modules = [ common sharedPackages ]; } { web = own; }).web.blixard
  );

  testCodeBlocksAreFound =
    is
      [
        {
          line = 4;
          words = [ ];
          code = "a\n";
        }
        {
          line = 7;
          words = [ "guest" "b.nix" ];
          code = "  b\n";
        }
      ]
      (import ./code-blocks.nix { inherit lib; } "```nixos\nx\n```\n```nix\na\n```\n  ```nix guest b.nix\n  b\n  ```\n");
}
