# Facts about split store images and switches, in the format of expected.nix.
inputs:
let
  inherit (import ./machines.nix inputs) lib guest isForThisRelease;
  is = expected: expr: { inherit expr expected; };
  configOf = modules: (guest (modules ++ [ { system.stateVersion = lib.mkDefault "26.05"; } ])).config;
  lowerImages = modules: map (image: image.drvPath) (configOf modules).system.build.lowerStoreImages;

  blocks = import ./code-blocks.nix { inherit lib; } (builtins.readFile (inputs.blixard + "/docs/manual/applications.md"));
  recipeBlocks = lib.filter (block: lib.elem "guest" block.words && lib.hasInfix "enable" block.code) blocks;
  recipes = map (block: import (builtins.toFile "recipe.nix" "{ config, lib, pkgs, ... }: { ${block.code} }")) (
    lib.filter isForThisRelease recipeBlocks
  );
  edit = {
    environment.etc.motd.text = "edited";
    networking.firewall.allowedTCPPorts = [ 1234 ];
    users.users.alice.isNormalUser = true;
    system.configurationRevision = "edited";
    services.nginx.clientMaxBodySize = lib.mkForce "11m";
    services.gitea.appName = "Edited";
    services.postgresql.settings.max_connections = 11;
    systemd.services.job = {
      startAt = "daily";
      script = "echo edited";
    };
  };

  bootParts = module: (configOf [ module { blixard.vm.update.strategy = "switch"; } ]).blixard.vm.spec.labels;
  unedited = bootParts { };
  changedBy =
    module:
    map (lib.removePrefix "blixard/boot.") (
      lib.attrNames (lib.filterAttrs (name: hash: unedited.${name} or null != hash) (bootParts module))
    );

  # Stands in for the modules of agenix and sops-nix.
  withSecrets = config: {
    inherit config;
    options = lib.genAttrs [ "age" "sops" ] (_: lib.mkOption { default = { }; });
  };
  sopsWith = restartUnits: {
    sops.age.sshKeyPaths = [ ];
    sops.secrets.api = {
      inherit restartUnits;
      sopsFile = ./README.md;
      key = "api";
    };
  };

  adopted = hypervisor: {
    blixard.vm.network.mode = "cluster";
    microvm = {
      inherit hypervisor;
      interfaces = lib.singleton {
        type = "tap";
        id = "vm-web";
        mac = "02:00:00:00:00:01";
      };
    };
  };
  withCard = hypervisor: {
    microvm = {
      inherit hypervisor;
      devices = lib.singleton {
        bus = "pci";
        path = "0000:01:00.0";
      };
    };
  };
  # By how many slots udev takes back the names of virtio interfaces, and those of cards.
  shifts =
    modules:
    lib.concatMap (rules: lib.concatLists (lib.filter lib.isList (builtins.split "shift=([0-9]+)" rules.text))) (
      lib.filter (own: lib.hasInfix "interface-names" own.name) (configOf modules).services.udev.packages
    );
  common = lib.head (lowerImages [ ]);
in
lib.runTests (
  lib.listToAttrs (
    lib.imap1 (
      number: recipe:
      lib.nameValuePair "testEditKeepsTheLowerImagesOfRecipe${toString number}" (
        is [ common (lib.last (lowerImages [ recipe ])) ] (lowerImages [ recipe edit ])
      )
    ) recipes
  )
  // {
    testTheManualHasRecipes = is true (lib.length recipeBlocks >= 7);
    testApplicationIsInThePackageImage = is false (lowerImages [ { services.nginx.enable = true; } ] == lowerImages [ ]);
    testGuestsThatKeepOneImage = is [ ] (
      lib.concatMap (module: lowerImages [ module ]) [
        { blixard.vm.splitStore = false; }
        { microvm.storeDiskType = "squashfs"; }
        { microvm.storeDisk = lib.mkForce "/own.img"; }
        (adopted "firecracker")
      ]
    );
    testNoDiskPrecedesTheInterfacesOfCloudHypervisor =
      let
        inherit (configOf [ (adopted "cloud-hypervisor") ]) microvm;
      in
      is [ [ ] 3 ] [ microvm.volumes (lib.count (lib.hasInfix "pci_device_id") microvm.cloud-hypervisor.extraArgs) ];
    testOnlyMovedInterfacesGetTheirNamesBack = is [ [ "1" "0" ] [ ] [ ] [ ] ] (
      map (module: shifts [ module ]) [
        (adopted "firecracker")
        (adopted "firecracker" // { blixard = { }; })
        (adopted "cloud-hypervisor")
        { blixard.vm.hypervisor = "firecracker"; }
      ]
    );
    testMovedCardsGetTheirNamesBack = is [ [ "0" "2" ] [ "0" "1" ] [ "0" "2" ] [ ] [ ] ] (
      map shifts [
        [ (withCard "cloud-hypervisor") ]
        [ (withCard "cloud-hypervisor") { microvm.vsock.cid = 7; } ]
        [ (withCard "cloud-hypervisor") (adopted "cloud-hypervisor") ]
        [ (withCard "qemu") (adopted "qemu") ]
        [ { blixard.vm = { hypervisor = "cloud-hypervisor"; devices = [ "0000:01:00.0" ]; }; } ]
      ]
    );
    testGuestWithItsOwnCardGetsNoTap = is [ ] (configOf [ (withCard "qemu") ]).microvm.interfaces;
    testLowerImagesAreTheLastDrivesOfFirecracker = is [ "store" ".identity.tar" "store_common" "store_packages" ] (
      lib.catAttrs "drive_id" (configOf [ { blixard.vm.hypervisor = "firecracker"; } ]).microvm.firecracker.extraConfig.drives
    );
    testWhatNeedsABoot = is [ [ ] [ "kernel-command-line" ] [ "hypervisor" ] ] (
      map changedBy [
        edit
        { boot.kernelParams = [ "edited" ]; }
        { microvm.qemu.extraArgs = [ "-no-user-config" ]; }
      ]
    );
    testWhatASwitchCannotApplyNeedsABoot =
      is
        [
          "list-of-one-time-tmpfiles-rules"
          "list-of-passwords"
          "list-of-sockets"
          "list-of-sysctl-names"
          "list-of-user-and-group-ids"
          "post-boot-script"
        ]
        (changedBy {
          systemd.tmpfiles.settings.site."/srv/www".L.argument = "/srv/old";
          users.users.root.hashedPassword = "!";
          systemd.sockets.echo.listenStreams = [ "7" ];
          boot.kernel.sysctl."vm.swappiness" = 7;
          users.groups.staff.gid = 2000;
          boot.postBootCommands = "true";
        });
    # NixOS also gives this environment to the initrd's units.
    testGlobalEnvironmentNeedsABoot = is [ "initrd" "locale-or-global-environment" ] (changedBy {
      systemd.globalEnvironment.EDITED = "1";
    });
    testNewDatabaseOnAnExistingVolumeNeedsNoBoot =
      let
        existing.blixard.vm.persistent = [ "/var/lib/app" ];
      in
      is (bootParts existing) (bootParts {
        imports = [ existing ];
        services.postgresql.enable = true;
        systemd.tmpfiles.rules = [ "L+ /srv/www - - - - /srv/new" ];
      });
    testFirstDatabaseNeedsABoot = is true (lib.elem "hypervisor" (changedBy { services.postgresql.enable = true; }));
    testEncryptedSecretNeedsABootUnlessItRestartsAUnit = is [ [ "list-of-encrypted-secrets" ] [ "list-of-encrypted-secrets" ] [ ] ] (
      map (secrets: changedBy (withSecrets secrets)) [
        { age = { secrets.api.file = ./README.md; identityPaths = [ ]; }; }
        (sopsWith [ ])
        (sopsWith [ "app.service" ])
      ]
    );
    testImagesWithOwnFlagsAreReproducible = is [ "-zlz4hc" "--hard-dereference" "-x-1" "-Uclear" ] (
      (configOf [ { microvm.storeDiskErofsFlags = [ "-zlz4hc" ]; } ]).microvm.storeDiskErofsFlags
    );
    testScriptOfACheckIsInTheSystem =
      let
        script = builtins.toFile "check" "true";
        config = configOf [ { blixard.vm.health.checks = [ { kind = "command"; argv = [ script ]; } ]; } ];
      in
      is true (lib.any (path: lib.hasInfix (builtins.unsafeDiscardStringContext script) path.text or "") config.system.extraDependencies);
  }
)
