# Single facts about the flake, the modules and the profiles, for `lib.runTests`. The result is the list of failures.
inputs:
let
  inherit (import ./machines.nix inputs) lib node guest ifScriptedInitrd settingsOf;
  inherit (inputs) blixard nixpkgs;
  inherit (blixard) vmProfiles;
  pkgs = nixpkgs.legacyPackages.x86_64-linux;
  packages = blixard.packages.x86_64-linux;
  is = expected: expr: { inherit expr expected; };

  nodeWith = settings: module: ((node settings).extendModules { modules = [ module ]; }).config;
  watchdog =
    module:
    (nodeWith { settings.cluster.listen = "10.0.0.1:7440"; } module)
    .systemd.settings.Manager.RuntimeWatchdogSec;
  evaluationOf = settings: (settingsOf (node { inherit settings; })).evaluation or { };

  volume = name: mountPoint: {
    inherit name mountPoint;
    sizeMib = 1;
  };
  data = volume "data" "/data";
  warnsAbout = text: machine: lib.any (lib.hasInfix text) machine.config.warnings;

  builder =
    settings:
    guest [
      vmProfiles.builder
      { blixard.profiles.builder = settings; }
      { blixard.profiles.builder.authorizedKeys = [ "ssh-ed25519 AAAA" ]; }
    ];
  builderWithKey = builder { hostKey = "builder/ssh"; };

  under =
    hypervisor: module:
    (guest [
      vmProfiles.minimal
      { blixard.vm = { inherit hypervisor; }; }
      module
    ]).config;
  # The agent's socket, the claimed CID, and whether the host waits for a readiness notification.
  vsockOf =
    hypervisor: module:
    let
      inherit ((under hypervisor module).blixard.vm) spec;
    in
    [
      spec.agent.socket
      spec.vsockCid
      spec.notify
    ];
  withCid.blixard.vm.vsockCid = 7;

  withSecrets = {
    blixard.vm.credentials.key = "web/key";
    blixard.vm.volumes = [ data ];
    blixard.vm.volumesWithFixedOwners = [ "data" ];
  };
  # The hypervisor's disks, the spec's volumes, the credentials in fw_cfg, and whether the guest passes its assertions.
  disksOf = config: [
    (lib.catAttrs "image" config.microvm.volumes)
    (lib.catAttrs "image" config.blixard.vm.spec.volumes)
    (lib.attrNames config.microvm.credentialFiles)
    (lib.isString (config.system.build.toplevel.drvPath + config.blixard.vm.runner.drvPath))
  ];

  # Stand-ins for the options of sops-nix, agenix, impermanence and preservation.
  thirdParty.options =
    let
      anything = lib.mkOption {
        type = lib.types.attrsOf lib.types.anything;
        default = { };
      };
    in
    lib.genAttrs [ "sops" "age" "preservation" ] (_: anything) // { environment.persistence = anything; };
  keyPath = "/etc/ssh/ssh_host_ed25519_key";
  sshd.services.openssh.enable = true;
  # Whether the spec asks for the host key. The initrd must install it exactly then.
  hasHostKey =
    modules:
    let
      config = under "qemu" { imports = [ thirdParty ] ++ modules; };
      inSpec = config.blixard.vm.spec.hostKey or false;
    in
    assert inSpec == config.boot.initrd.systemd.services ? blixard-ssh-host-key;
    inSpec;
  # The names of the cases that get the key. Each case is added to a guest with sshd.
  sshdCasesWithHostKey = cases: lib.attrNames (lib.filterAttrs (_: case: hasHostKey [ sshd case ]) cases);

  # The spec's network mode, the hypervisor's interfaces, and whether the guest has the network unit.
  networkOf = config: [
    (config.blixard.vm.spec.network.mode or null)
    (lib.catAttrs "id" config.microvm.interfaces)
    (config.systemd.services ? blixard-network)
  ];
  networkScript =
    module: (under "qemu" module).systemd.services.blixard-network.serviceConfig.ExecStart.text;
  userInterface = {
    type = "user";
    id = "own";
    mac = "02:00:00:00:00:01";
  };
  ownTap.blixard.vm.interfaces = [
    {
      kind = "tap";
      id = "vm-web";
      mac = "02:00:00:00:00:01";
    }
  ];
  ownPorts.blixard.vm.ports = {
    http.port = 80;
    sql.port = 5432;
  };
  # The health checks of the profiles `web` and `database`, each with this module.
  checksWith =
    module:
    lib.concatMap (profile: (guest [ profile module ]).config.blixard.vm.spec.health.checks) [
      vmProfiles.web
      vmProfiles.database
    ];
  templateOutputs = import (blixard + "/checks/template.nix") { inherit (inputs) nixpkgs microvm blixard; };
  clustered = {
    openFirewall = true;
    settings.cluster.listen = "10.0.0.1:7440";
  };
  natBridge.bridge = {
    enable = true;
    addresses = [ "10.79.0.1/24" ];
  };
  stackOf = config: [
    config.networking.useNetworkd
    config.services.resolved.enable
    config.systemd.network.wait-online.enable
  ];

  spectrumOf = directory: (import (directory + "/flake.nix")).inputs.microvm.inputs.spectrum.follows;
  declares =
    options: (lib.evalModules { modules = [ { inherit options; } ]; }).options;
  bool = lib.mkOption { type = lib.types.bool; };
  section = options: lib.mkOption { type = lib.types.submodule { inherit options; }; };
  named = options: lib.mkOption { type = lib.types.attrsOf (lib.types.submodule { inherit options; }); };
in
lib.runTests {
  testWatchdogHasADefault = is "30s" (watchdog { });
  testWatchdogYieldsToAnotherDefault = is "15s" (watchdog {
    systemd.settings.Manager.RuntimeWatchdogSec = lib.mkDefault "15s";
  });

  testImportFromDerivationIsNotWrittenByDefault = is { } (evaluationOf { });
  testImportFromDerivationCanBeForbidden = is { allow_import_from_derivation = false; } (evaluationOf {
    evaluation.allow_import_from_derivation = false;
  });

  testSpectrumIsNotFetched = is [ "nixpkgs" "nixpkgs" ] (
    map spectrumOf [
      blixard
      blixard.templates.plain-microvm-nix.path
    ]
  );
  testSpectrumIsNotLocked = is false ((lib.importJSON (blixard + "/flake.lock")).nodes ? spectrum);

  testBlixarddIsTheSameDerivation = is packages.blixard.drvPath packages.blixardd.drvPath;
  testBlixarddRunsTheDaemon = is "blixardd" packages.blixardd.meta.mainProgram;
  testClientIsASeparatePackage = is "blixard-client" packages.blixard-client.pname;
  testMacOsHasNoDaemon = is [ "blixard-client" "default" "manual" ] (
    lib.attrNames blixard.packages.aarch64-darwin
  );
  testMacOsHasTheDeployApp = is true (lib.hasSuffix "/bin/deploy" blixard.apps.aarch64-darwin.deploy.program);
  testPagesAndSnapshotsDoNotRebuildThePackage = is [ "docs/reference/blixardd.toml" "docs/reference/spec-v1.schema.json" ] (
    let
      root = packages.blixard.src.outPath;
      relative = file: builtins.unsafeDiscardStringContext (lib.removePrefix "${root}/" (toString file));
      isText = file: builtins.match "docs/.*|checks/.*|.*[.]snap" file != null;
    in
    lib.filter isText (map relative (lib.filesystem.listFilesRecursive root))
  );
  testModuleTakesThePackageOfAnOverlay =
    is pkgs.curl.drvPath
      (nodeWith { } {
        _module.args.pkgs = lib.mkForce (pkgs // { blixard = pkgs.curl; });
      }).services.blixard.package.drvPath;

  testVirtualInterfacesAreLeftAlone =
    is "!*"
      (guest [ vmProfiles.minimal ]).config.systemd.network.networks."20-wired".matchConfig.Kind;

  testBuilderBuildsOnItsVolume = is "/nix/.rw-store/build" (builder { }).config.nix.settings.build-dir;
  testBuilderTakesItsHostKeyFromTheHost =
    is
      [
        { ssh-host-key = "builder/ssh"; }
        [ "/run/credentials/@system/ssh-host-key" ]
      ]
      [
        builderWithKey.config.blixard.vm.credentials
        (lib.catAttrs "path" builderWithKey.config.services.openssh.hostKeys)
      ];
  testBuilderWarnsWithoutAHostKey = is [ true false false ] (
    map (warnsAbout "builder.hostKey") [
      ((builder { }).extendModules { modules = [ { blixard.vm.hostKey = false; } ]; })
      (builder { })
      builderWithKey
    ]
  );

  testAgentAloneClaimsNoCidAndNoNotification = is [ "agent.sock" null false ] (vsockOf "cloud-hypervisor" { });
  testAgentSharesTheNotifySocket = is [ "notify.vsock" 7 true ] (vsockOf "cloud-hypervisor" withCid);
  testAgentSharesTheUsersVsock = is [ "own.vsock" null true ] (
    vsockOf "cloud-hypervisor" {
      microvm.cloud-hypervisor.extraArgs = [
        "--vsock"
        "cid=9,socket=own.vsock"
      ];
    }
  );
  testFirecrackerGetsAVsock = is [ "agent.sock" null false ] (vsockOf "firecracker" { });
  testFirecrackerKeepsItsVsock = is [ "notify.vsock" 7 false ] (vsockOf "firecracker" withCid);
  testAgentPortFollowsTheBus = is [ true false ] (
    map (
      machine:
      lib.any (lib.hasPrefix "virtio-serial-pci,")
        (under "qemu" { microvm.qemu = { inherit machine; }; }).microvm.qemu.extraArgs
    ) [ "q35" "microvm" ]
  );
  testDisabledAgentLeavesNoTrace = is [ false false [ "-machine" "rtc=on" ] [ "activeForMs" "checks" "deadlineMs" ] ] (
    let
      config = under "qemu" { blixard.vm.agent.enable = false; blixard.vm.splitStore = false; };
      inherit (config.blixard.vm) spec;
    in
    [
      (spec ? agent)
      (config.systemd.services ? blixard-guest)
      config.microvm.qemu.extraArgs
      (lib.attrNames spec.health)
    ]
  );

  testIdentityDiskIsLastAndNoVolume =
    is
      (map (inFirmware: [ [ "data.img" ".identity.tar" ] [ "data.img" ] inFirmware true ]) [ [ "key" ] [ ] [ ] ])
      (map (hypervisor: disksOf (under hypervisor withSecrets)) [ "qemu" "cloud-hypervisor" "firecracker" ]);
  ${ifScriptedInitrd "testScriptedInitrdKeepsFirmwareCredentials"} = is [ [ "data.img" ] [ "data.img" ] [ "key" "own" ] true ] (
    disksOf (under "qemu" {
      imports = [ withSecrets ];
      boot.initrd.systemd.enable = false;
      microvm.credentialFiles.own = "/run/own";
    })
  );
  testIdentityDiskRenamesNoInterface =
    let
      networked = {
        blixard.vm.interfaces = [
          {
            id = "vm-web";
            mac = "02:00:00:00:00:01";
          }
        ];
      };
      hasDisk = hypervisor: more: (under hypervisor { imports = [ networked more ]; }).blixard.vm.identity.enable;
    in
    is
      [ true false false true ]
      [
        (hasDisk "qemu" { microvm.qemu.machine = lib.mkForce "microvm"; })
        (hasDisk "qemu" { microvm.qemu.machine = lib.mkForce "q35"; })
        (hasDisk "cloud-hypervisor" { })
        (hasDisk "cloud-hypervisor" withSecrets)
      ];
  testHostKeyIsTheDefaultForItsUsers = is [ false true true true false false ] (
    map (module: hasHostKey [ module ]) [
      { }
      sshd
      {
        sops.secrets.key.path = "/run/secrets/key";
        sops.age.sshKeyPaths = [ keyPath ];
      }
      {
        age.secrets.key.path = "/run/agenix/key";
        age.identityPaths = [ keyPath ];
      }
      { sops.age.sshKeyPaths = [ keyPath ]; }
      {
        age.secrets.key.path = "/run/agenix/key";
        age.identityPaths = [ "/data/key" ];
      }
    ]
  );
  testHostKeyLeavesAGuestsOwnKeyAlone = is [ ] (sshdCasesWithHostKey {
    rootVolume.blixard.vm.volumes = [ (volume "root" "/") ];
    etcVolume.blixard.vm.volumes = [ (volume "etc" "/etc") ];
    sshVolume.blixard.vm.volumes = [ (volume "ssh" "/etc/ssh") ];
    share.blixard.vm.shares = [
      {
        tag = "ssh";
        protocol = "virtiofs";
        source = "/srv/ssh";
        mountPoint = "/etc/ssh";
      }
    ];
    bindMount.fileSystems.${keyPath} = {
      device = "/data/key";
      fsType = "none";
    };
    mountUnit.systemd.mounts = [ { where = "/etc/ssh"; } ];
    otherPath.services.openssh.hostKeys = [
      {
        type = "ed25519";
        path = "/data/key";
      }
    ];
    etcFile.environment.etc."ssh/ssh_host_ed25519_key".text = "key";
    tmpfilesRule.systemd.tmpfiles.rules = [ "L ${keyPath} - - - - /data/key" ];
    tmpfilesSetting.systemd.tmpfiles.settings.key."/etc/ssh".C.argument = "/data/ssh";
    decrypted.sops = {
      secrets.key.path = keyPath;
      age.sshKeyPaths = [ ];
    };
    impermanence.environment.persistence."/data".files = [ keyPath ];
    preservation.preservation.enable = true;
    disabled.blixard.vm.hostKey = false;
    noDisk.blixard.vm.identity.enable = false;
  });
  testHostKeyIgnoresUnrelatedPaths = is [ "directory" "similarName" "volume" ] (sshdCasesWithHostKey {
    directory.systemd.tmpfiles.rules = [ "d /etc/ssh 0755 - - -" ];
    similarName.blixard.vm.volumes = [ (volume "ssh" "/etc/ss") ];
    volume.blixard.vm.volumes = [ data ];
  });
  testOnlyAnExplicitHostKeyRenamesAnInterface = is [ false true ] (
    map (module: (under "cloud-hypervisor" { imports = [ sshd ownTap module ]; }).blixard.vm.identity.enable) [
      { }
      { blixard.vm.hostKey = true; }
    ]
  );
  testOtherHypervisorsGetNoIdentityDisk = is false ((under "kvmtool" { }).blixard.vm.spec ? identity);
  testIdentityRepeatsTheGuestsOwnValues =
    is
      {
        hostName = "web";
        machineId = "a67472e5570e5c8ab18cae3c77701050";
      }
      (under "qemu" { microvm.machineId = "A67472E5-570e-5c8a-b18c-ae3c77701050"; }).blixard.vm.spec.identity;

  testGuestJoinsTheClusterNetworkByDefault = is (lib.replicate 3 [ "cluster" [ "guest0" ] true ]) (
    map (hypervisor: networkOf (under hypervisor { })) [ "qemu" "cloud-hypervisor" "firecracker" ]
  );
  testGuestWithoutInterfacesOrDiskGetsNoNetwork = is (lib.replicate 5 [ null [ ] false ]) (
    map networkOf [
      (under "qemu" { blixard.vm.interfaces = [ ]; })
      (under "qemu" { microvm.interfaces = [ ]; })
      (under "qemu" { microvm.interfaces = lib.mkForce [ ]; })
      (under "qemu" { blixard.vm.identity.enable = false; })
      (under "kvmtool" { })
    ]
  );
  testNullModeOmitsTheNetworkKey = is false (
    (under "qemu" { blixard.vm.network.mode = null; }).blixard.vm.spec ? network
  );
  testOwnInterfacesAreKept = is [ "none" [ "own" ] false ] (
    networkOf (under "qemu" { microvm.interfaces = [ userInterface ]; })
  );
  testOnlyModeNoneHasNoTap = is [ [ "lan" [ "guest0" ] true ] [ "none" [ ] false ] ] (
    map (mode: networkOf (under "qemu" { blixard.vm.network = { inherit mode; }; })) [ "lan" "none" ]
  );
  testPortsAndChecksOpenTheGuestFirewall = is [ [ 80 81 ] [ 53 ] ] (
    let
      config = under "qemu" {
        blixard.vm.ports = {
          http.port = 80;
          dns.port = 53;
          dns.protocol = "udp";
        };
        blixard.vm.health.checks = [
          {
            kind = "tcp";
            port = 81;
          }
        ];
      };
    in
    with config.networking.firewall;
    [
      allowedTCPPorts
      allowedUDPPorts
    ]
  );
  testGuestConfiguresItsResolver = is [ true true ] [
    (lib.hasInfix "resolved.conf.d" (networkScript { }))
    (lib.hasInfix "resolvconf -a guest0" (networkScript { services.resolved.enable = false; }))
  ];

  testProfilesCheckTheirPorts = is [ 80 5432 ] (lib.catAttrs "port" (checksWith ownPorts));
  testProfilesWithoutAnAddressHaveNoCheck = is [ ] (
    lib.concatMap checksWith [
      { }
      ownTap
      { blixard.vm.interfaces = [ ]; }
      { blixard.vm.network.mode = "lan"; }
      (lib.recursiveUpdate ownPorts { blixard.vm.task = true; })
    ]
  );
  testDatabaseListensOnlyWhereItIsChecked = is [ [ true [ 5432 ] ] [ false [ ] ] [ false [ ] ] ] (
    map (
      module:
      with (guest [ vmProfiles.database module ]).config;
      [
        services.postgresql.enableTCPIP
        (lib.unique networking.firewall.allowedTCPPorts)
      ]
    ) [ { blixard.vm.ports.sql.port = 5432; } ownTap { } ]
  );
  testStaticAddressWarnsOnTheClusterNetwork = is [ true false true false ] (
    lib.concatMap (
      name:
      map (
        module:
        warnsAbout "${name}.address" (guest [
          vmProfiles.${name}
          { blixard.profiles.${name}.address = "10.0.0.2"; }
          module
        ])
      ) [ { } ownTap ]
    ) [ "web" "database" ]
  );
  testTemplatesNeedNoBridge = is (lib.replicate 4 false) (
    map (machine: machine.config.services.blixard.bridge.enable) (
      lib.concatMap (name: lib.attrValues (templateOutputs name).nixosConfigurations) [ "default" "fleet" ]
    )
  );
  testTemplatesPublishTheirWebServer = is [ 8080 8080 ] (
    map (name: (templateOutputs name).microvms.web.blixard.ports.http.publish) [ "default" "fleet" ]
  );

  testFleetReadsTheTokenWhereTheManualPutsIt = is true (
    lib.hasInfix (templateOutputs "fleet").nixosConfigurations.beta.config.services.blixard.join.tokenFile (
      builtins.readFile (blixard + "/docs/manual/cluster.md")
    )
  );

  testTunnelPortFollowsOpenFirewall = is [ [ ] [ 7441 ] [ 51820 ] ] (
    map (config: config.networking.firewall.allowedUDPPorts) [
      (nodeWith { } { })
      (nodeWith clustered { })
      (nodeWith clustered { services.blixard.settings.network.port = 51820; })
    ]
  );
  testNftablesBackendGetsItsOwnRules = is [ { } true true ] (
    with (nodeWith { } { networking.nftables.enable = true; }).networking.firewall;
    [
      interfaces
      (lib.hasInfix "dport 7453 accept" extraInputRules)
      (lib.hasInfix ''oifname "blixard-wg" accept'' extraForwardRules)
    ]
  );
  testBridgeWithoutUplinksKeepsTheNetworkStack = is [ false false false ] (stackOf (nodeWith natBridge { }));
  testBridgeKeepsTheResolverOfNetworkdUsers = is [ [ true true true ] [ false true true ] ] (
    map (module: stackOf (nodeWith natBridge module)) [
      { networking.useNetworkd = true; }
      { systemd.network.networks."10-lan".matchConfig.Name = "eno1"; }
    ]
  );

  testOptionsThatNixosLacksAreFound = is [ "a.gone" "units.afterr" ] (
    import (blixard + "/checks/missing-options.nix") { inherit lib; }
      (declares {
        a.gone = bool;
        a.kept = bool;
        settings = section { any = bool; };
        units = named { afterr = bool; };
      })
      (declares {
        a.kept = bool;
        settings = lib.mkOption { type = lib.types.attrs; };
        units = named { after = bool; };
      })
  );
}
