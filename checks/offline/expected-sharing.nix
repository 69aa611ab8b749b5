# Facts about `sharePackages` and `shareHostStore`, in the format of expected.nix.
inputs:
let
  inherit (import ./machines.nix inputs) lib guest;
  inherit (inputs) blixard nixpkgs;
  is = expected: expr: { inherit expr expected; };

  # Labels a guest with the name of the system that created its package set.
  labelled =
    { config, pkgs, ... }:
    {
      nixpkgs.overlays = [ (_: _: { owner = config.networking.hostName; }) ];
      blixard.vm.labels.packages = pkgs.owner or "no-overlay";
    };
  runners =
    sharePackages: modules:
    blixard.lib.mkMicrovms { inherit nixpkgs sharePackages modules; } (
      lib.mapAttrs (_: own: { imports = [ blixard.vmProfiles.minimal own ]; }) {
        plain = { };
        extended.nixpkgs.overlays = [ (_: _: { }) ];
        forced.nixpkgs.overlays = lib.mkForce [ ];
      }
    );
  owners = share: lib.mapAttrs (_: runner: runner.blixard.labels.packages) (runners share [ labelled ]);

  onHostStore =
    hypervisor:
    (guest [
      blixard.vmProfiles.minimal
      {
        blixard.vm = {
          inherit hypervisor;
          shareHostStore = true;
        };
      }
    ]).config;
  isRefused = config: lib.any (one: !one.assertion && lib.hasInfix "shareHostStore" one.message) config.assertions;
in
lib.runTests {
  testOnlyGuestsWithoutOwnSettingsShare = is {
    plain = "template";
    extended = "extended";
    forced = "no-overlay";
  } (owners true);
  testSharingIsOptional = is "plain" (owners false).plain;
  testSharingKeepsTheRunner = is (runners false [ ]).plain.outPath (runners true [ ]).plain.outPath;

  testHostStoreReachesTheSpec = is [ "/nix/store" ] (lib.catAttrs "source" (onHostStore "qemu").blixard.vm.spec.shares);
  testHostStoreNeedsVirtiofs = is [ false true ] (map (name: isRefused (onHostStore name)) [ "qemu" "firecracker" ]);
}
