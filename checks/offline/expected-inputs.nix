# Facts that depend on the release of nixpkgs or the revision of microvm.nix, in the format of expected.nix.
inputs:
let
  inherit (import ./machines.nix inputs) lib guest;
  inherit (inputs) blixard;
  inherit (import (blixard + "/modules/guest/from-microvm.nix")) memoryOf;
  pkgs = inputs.nixpkgs.legacyPackages.x86_64-linux;
  is = expected: expr: { inherit expr expected; };

  configOf = modules: (guest modules).config;
  emulation = (import (blixard + "/nix/local/adapter.nix") { emulates = true; }).modules;
  isVolatile = modules: lib.hasInfix "\nStorage=volatile\n" (configOf modules).environment.etc."systemd/journald.conf".text;

  nginxHasVolume =
    nginx: (configOf [ { services.nginx = nginx // { enable = true; }; } ]).blixard.vm.volumes != [ ];
  withNginxKey =
    let
      inherit ((guest [ ]).options.services) nginx;
    in
    if nginx ? echConfigurations then
      { echConfigurations = [ { configFile = "/var/lib/nginx/ech.pem"; } ]; }
    else
      lib.optionalAttrs (nginx ? encryptedClientHello) { encryptedClientHello.enable = true; };

  # For each of the three store images, whether QEMU bypasses the page cache.
  directImages =
    modules:
    let
      inherit (configOf modules) microvm;
    in
    [ microvm.storeDiskDirect ]
    ++ map (lib.hasInfix "cache=none") (lib.filter (lib.hasPrefix "id=store_") microvm.qemu.extraArgs);

  rustOf = packages: (import (blixard + "/nix/rust.nix") ({ inherit lib; } // packages)).packages.rustc.version;
  withRust = version: { rustc = { inherit version; }; };
  required = (lib.importTOML (blixard + "/Cargo.toml")).workspace.package.rust-version;
  named = "rustPackages_${lib.replaceString "." "_" required}";
  agent = (lib.importTOML (blixard + "/crates/blixard-guest/Cargo.toml")).package;

  devOnArm =
    system:
    (blixard.lib.deployApps {
      outPath = blixard;
      microvms = blixard.lib.mkMicrovms { inherit system; } { web = { }; };
    }).aarch64-linux.dev.program;
  armRefusal = blixard.apps.aarch64-linux.dev.program;
in
lib.runTests {
  testJournalIsVolatileWithLeanOrState = is [ false true true ] (
    map isVolatile [
      [ ]
      [ blixard.vmProfiles.lean ]
      [ { blixard.vm.state = "1GiB"; } ]
    ]
  );
  testNixosServicesAreNotTheUsers = is [ ] (configOf [ ]).blixard.vm.unstartedServices;
  testNginxHasStateOnlyWithItsKey = is [ false (withNginxKey != { }) ] (map nginxHasVolume [ { } withNginxKey ]);
  testSshdOffersOnlyTheStableKey = is [ true false ] (
    map (sshd: lib.hasInfix "HostKeyAlgorithms ssh-ed25519" (configOf [ { services.openssh = sshd; } ]).services.openssh.extraConfig) [
      { enable = true; }
      { enable = true; hostKeys = [ { type = "ed25519"; path = "/etc/ssh/ssh_host_ed25519_key"; } ]; }
    ]
  );
  testStateKeepsTheIdsOfUserborn =
    is "/var/lib/nixos"
      (configOf [ { blixard.vm.state = "1GiB"; services.userborn.enable = true; } ]).services.userborn.passwordFilesLocation;
  testMovedStorageOfPodmanIsFound =
    let
      moved.settings.storage.graphroot = lib.mkForce "/srv/containers";
      hasRootful = (guest [ ]).options ? virtualisation.containers.storage.rootful;
      virtualisation = {
        podman.enable = true;
        containers.storage = if hasRootful then { rootful = moved; } else moved;
      };
    in
    is true ((configOf [ { inherit virtualisation; } ]).fileSystems ? "/srv/containers");

  # A changed package would be compiled on the builder.
  testGuestsRunTheQemuOfNixpkgs = is [ true true ] (
    map (modules: lib.hasInfix (builtins.unsafeDiscardStringContext "${pkgs.qemu_kvm}/bin/")
      (import (inputs.microvm + "/lib/runners/qemu.nix") {
        inherit pkgs;
        inherit (import (inputs.microvm + "/lib") { inherit lib; }) withDriveLetters;
        microvmConfig = (configOf modules).microvm // { hostName = "web"; };
        macvtapFds = { };
        linuxTarget = "bzImage";
      }).command
    ) [ [ ] emulation ]
  );
  testMachineMicrovmHasAClock = is [ true false ] (
    map (modules: lib.elem "rtc=on" (configOf modules).microvm.qemu.extraArgs) [ [ ] emulation ]
  );
  testStoreImagesUseThePageCache = is [ false false false ] (directImages [ ]);
  testDirectAppliesToEveryStoreImage = is [ true true true ] (directImages [ { microvm.storeDiskDirect = true; } ]);
  testOlderCloudHypervisorRunnerBootsWithItsHotplugSize = is 8192 (memoryOf {
    hypervisor = "cloud-hypervisor";
    mem = 1024;
    hotplugMem = 4096;
  });

  testDefaultCompilerIsPreferred = is "1.999.0" (rustOf {
    rustPackages = withRust "1.999.0";
    ${named} = withRust required;
  });
  testRequiredCompilerReplacesAnOlderOne = is required (rustOf {
    rustPackages = withRust "1.99.0";
    ${named} = withRust required;
  });
  testPackageIsRefusedOnlyWithoutItsCompiler = is (lib.trivial.release == "26.05") (
    lib.hasInfix "needs Rust ${required}" blixard.packages.x86_64-linux.blixard.buildCommand or ""
  );
  testDefaultCompilerBuildsTheAgent = is true (lib.versionAtLeast pkgs.rustc.version agent.rust-version);

  testDevStartsBesideABrokenVm = is false (
    (blixard.lib.deployApps { outPath = blixard; microvms.broken = throw "broken"; }).aarch64-linux.dev.program == armRefusal
  );
  testDevRefusesOnlyVmsOfAnotherSystem = is [ true false ] (
    map (system: devOnArm system == armRefusal) [
      "x86_64-linux"
      "aarch64-linux"
    ]
  );
}
