# Facts about replicas, rollout settings and the exit status of tasks, in the format of expected.nix.
inputs:
let
  inherit (import ./machines.nix inputs) lib guest sharedPackages;
  inherit (inputs) blixard;
  is = expected: expr: { inherit expr expected; };

  runner =
    vm:
    (blixard.lib.mkMicrovms { modules = [ sharedPackages ]; } {
      web = {
        imports = [ blixard.vmProfiles.minimal ];
        services.openssh.enable = true;
        blixard = { inherit vm; };
      };
    }).web;
  settings = vm: (runner vm).blixard;
  update = {
    maxParallel = 2;
    canary = 1;
    promote = "manual";
    minHealthyMs = "30s";
    after = [ "db" ];
  };
  group = {
    replicas = 3;
    inherit update;
  };

  worker =
    module:
    (guest [
      blixard.vmProfiles.worker
      { blixard.profiles.worker.script = "true"; }
      module
    ]).config;
  onHypervisor = hypervisor: worker { blixard.vm = { inherit hypervisor; }; };

  # The flake output `blixard.deployment` as the daemon's evaluator prints it.
  printedDeployment =
    deployment:
    (import (blixard + "/crates/blixard-nix/src/evaluate.nix") {
      ask = null;
      describe = true;
    } { blixard = { inherit deployment; }; }).deployment;
in
lib.runTests {
  testUnusedRolloutSettingsAreOmitted = is [ false { rollback = true; } ] [
    (settings { } ? replicas)
    (settings { }).update
  ];
  testRolloutSettingsReachTheSpec = is [ 3 (update // { rollback = true; }) ] [
    (settings group).replicas
    (settings group).update
  ];
  testScalingKeepsTheRunner = is (runner { replicas = 1; }).outPath (runner group).outPath;
  testOrderKeepsTheRunner = is (runner { }).outPath (runner { update.after = [ "db" ]; }).outPath;
  testUnseenKeysKeepTheRunner =
    is (runner { ports.http.port = 80; }).outPath
      (runner {
        labels.app = "shop";
        placement.priority = 5;
        update = {
          strategy = "surge";
          rollback = false;
        };
        network.allowFrom = [ "ops" ];
        ports.http = {
          port = 80;
          publish = 8080;
        };
        health = {
          deadlineMs = "5m";
          checks = lib.singleton {
            kind = "http";
            port = 80;
            path = "/ready";
          };
        };
      }).outPath;
  testGuestPortChangesTheRunner = is false (
    (runner { ports.http.port = 80; }).outPath == (runner { ports.http.port = 81; }).outPath
  );
  testHostChoosesTheIdentityOfReplicas = is [ { } true ] [
    (settings group).identity
    (settings group).hostKey
  ];

  testWorkerReportsItsStatusIfItHasAConsole = is [ true true false ] (
    map (config: config.blixard.vm.reportExitStatus) [
      (worker { })
      (onHypervisor "firecracker")
      (worker { microvm.qemu.serialConsole = false; })
    ]
  );
  testOnlyTasksWithoutExitDeviceNeedAnUpgradedHost = is [ false true ] (
    map (name: lib.hasInfix "BLIXARD_READS_EXIT_STATUS" (onHypervisor name).microvm.preStart) [
      "qemu"
      "cloud-hypervisor"
    ]
  );

  testDeploymentOutputIsPrintable = is [ { onFailure = "revert-all"; } { onFailure = "<lambda>"; } "<bool>" ] (
    map printedDeployment [
      { onFailure = "revert-all"; }
      { onFailure = lib.id; }
      true
    ]
  );
}
