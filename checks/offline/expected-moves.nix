# Facts about moves and volumes in Ceph, in the format of expected.nix.
inputs:
let
  inherit (import ./machines.nix inputs) lib node guest settingsOf;
  is = expected: expr: { inherit expr expected; };
  configOf = module: (guest [ module ]).config;
  runnerOf = module: (configOf module).blixard.vm.runner;

  plain = runnerOf { };
  fixed = runnerOf { blixard.vm.placement.move = "never"; };
  inCeph = configOf {
    system.stateVersion = "26.05";
    blixard.vm.volumes = [
      {
        name = "data";
        kind = "rbd";
        sizeMib = 16;
        mountPoint = "/data";
      }
    ];
  };
in
lib.runTests {
  testPolicyKeepsTheRunner = is plain.outPath fixed.outPath;
  testPolicyReachesTheSpec = is "never" fixed.blixard.placement.move;
  # Older builders refuse these keys.
  testUnusedKeysAreOmitted = is false (plain.blixard ? liveMigration || plain.blixard.placement ? move);
  testOnlyQemuMovesLive = is [ true false ] [
    plain.liveMigration
    (runnerOf { blixard.vm.hypervisor = "cloud-hypervisor"; }).liveMigration
  ];
  testOnlyNamedCpuIsPortable = is [ { "blixard/cpu" = "Nehalem"; } { } { } ] (
    map (cpu: (configOf { microvm = { inherit cpu; }; }).blixard.vm.spec.labels) [ "Nehalem,+aes" "max" null ]
  );
  testMissingSocketIsLabelled = is { "blixard/no-qmp" = "true"; } (configOf { microvm.socket = null; }).blixard.vm.spec.labels;
  testOnlyUsersReservedLabelWarns = is [ true false ] (
    map (module: lib.any (lib.hasInfix "blixard/ is reserved") (configOf module).warnings) [
      { blixard.vm.labels."blixard/no-qmp" = "false"; }
      { microvm.socket = null; }
    ]
  );
  testRbdVolumeIsASocket = is "nbd+unix:///data?socket=/run/blixard-rbd/nbd.sock,werror=stop,rerror=stop,file.reconnect-delay=2" (lib.head inCeph.microvm.volumes).image;
  testRbdVolumeBuilds = is "rbd" (lib.head inCeph.blixard.vm.runner.blixard.volumes).kind;
  testCephIsOffByDefault = is false ((settingsOf (node { })).host or { } ? ceph);
  testCephReachesTheDaemon = is { pool = "blixard"; } (settingsOf (node { ceph.enable = true; })).host.ceph;
}
