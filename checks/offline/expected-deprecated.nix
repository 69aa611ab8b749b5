# Configurations that must evaluate although nixpkgs warns about them, in the format of expected.nix.
inputs:
let
  inherit (import ./machines.nix inputs) lib guest;
  inherit (inputs) blixard;
  evaluates = paths: {
    expr = lib.all (lib.hasPrefix builtins.storeDir) paths;
    expected = true;
  };

  hypervisors = (guest [ ]).options.blixard.vm.hypervisor.type.functor.payload.values;
  workerOn =
    hypervisor:
    (guest [
      blixard.vmProfiles.worker
      {
        blixard.vm = { inherit hypervisor; };
        blixard.profiles.worker.script = "true";
      }
    ]).config.blixard.vm.runner.drvPath;
in
lib.runTests {
  # microvm.nix gives most of these the scripted initrd.
  testWorkerEvaluatesOnOtherHypervisors = evaluates (
    map workerOn (lib.subtractLists [ "qemu" "cloud-hypervisor" "firecracker" ] hypervisors)
  );
  testClientEvaluatesOnIntelMacs = evaluates (
    lib.optional (blixard.apps ? x86_64-darwin) blixard.apps.x86_64-darwin.deploy.program
  );
}
