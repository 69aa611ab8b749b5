# The guest module: turns `blixard.vm` into microvm.nix's options, and adds the spec to the runner.
{
  config,
  extendModules,
  lib,
  options,
  pkgs,
  ...
}:
let
  cfg = config.blixard.vm;
  plain = config.microvm.declaredRunner;

  switches = cfg.update.strategy == "switch";

  machineOpts = config.microvm.qemu.machineOpts;
  isEmulated =
    config.microvm.cpu != null
    && cfg.hypervisor == "qemu"
    && machineOpts != null
    && machineOpts.accel or "" == "tcg";

  # These facts decide the method of a move. blixard-model/src/legacy/labels.rs reads their labels.
  lacksQmp = cfg.hypervisor == "qemu" && cfg.kind == "service" && config.microvm.socket == null;
  cpuModel = lib.head (lib.splitString "," (lib.defaultTo "host" config.microvm.cpu));
  hasPortableCpu = cfg.liveMigration && pkgs.stdenv.hostPlatform.isx86_64 && cpuModel != "host" && cpuModel != "max";

  # QEMU also passes credentials through fw_cfg, which needs no identity disk and reaches the initrd. Longer names do not
  # fit there.
  firmwareCredentials = lib.optionalAttrs (cfg.hypervisor == "qemu") (
    lib.filterAttrs (name: _: lib.stringLength name <= 28) (cfg.credentials // lib.genAttrs cfg.secrets lib.id)
  );

  # The guest's own host name and machine ID. The host chooses a value that the guest leaves unset.
  identity =
    lib.optionalAttrs (config.networking.hostName != "") { inherit (config.networking) hostName; }
    // lib.optionalAttrs (config.microvm.machineId or null != null) {
      machineId = lib.toLower (lib.replaceStrings [ "-" ] [ "" ] config.microvm.machineId);
    };

  # If the store is a disk image, the runner references neither the system nor its packages, so it lists them instead.
  hidesSystem = !(config.microvm.systemSymlink or true);
  contents = import ./list-contents.nix {
    inherit pkgs;
    inherit (config.system.build) toplevel;
  };

  # The store image contains the closure's registration, which names every path of the system. A reference to it would
  # make each host fetch the unpacked system beside the image.
  withoutRegistrationReference =
    parameter:
    if config.microvm.storeOnDisk && lib.hasPrefix "regInfo=" parameter then
      builtins.unsafeDiscardStringContext parameter
    else
      parameter;

  # Just weaker than a plain definition, so that a user's value reaches assertions.nix instead of causing a conflict.
  mkDerived = lib.mkOverride (lib.modules.defaultOverridePriority + 1);

  isAutomatic = volume: cfg.hasAutomaticVolume && volume.name == "state";
  diskOf = volume: {
    image = import ./image.nix volume;
    inherit (volume) mountPoint fsType direct;
    # Blixard creates images before the start. A runner that also did would replace a lost image with an empty one.
    autoCreate = false;
    size = volume.sizeMib;
  };

  # The socket of the virtiofsd that serves a share.
  socketOf = tag: "virtiofs-${tag}.sock";

  # microvm.nix derives the machine ID from the host name only. DHCP servers identify a guest by it, so two tenants'
  # `web` on one network would get the same address.
  machineId =
    let
      macs = map (interface: interface.mac) cfg.interfaces;
      hash = builtins.hashString "sha256" (
        builtins.toJSON [
          cfg.tenant
          config.networking.hostName
          macs
        ]
      );
      part = start: length: builtins.substring start length hash;
    in
    lib.concatStringsSep "-" [
      (part 0 8)
      (part 8 4)
      (part 12 4)
      (part 16 4)
      (part 20 12)
    ];

  # A guest that has run under microvm.nix keeps its machine ID.
  hasHistory = cfg.adopted.interfaces ++ cfg.adopted.volumes ++ cfg.adopted.shares ++ cfg.adopted.devices != [ ];

  # Selects the spec's keys from a set of options.
  only = names: set: lib.getAttrs names set;

  # A TCP or HTTP check has either an address or a port, and rarely a host.
  withoutNull = lib.filterAttrs (_: value: value != null);

  # The keys of a port that stay out of the runner, with their defaults.
  route = {
    domains = [ ];
    allowClients = [ ];
    allowClientsOn = [ ];
    preferLocal = false;
    paths = [ ];
    redirectFrom = [ ];
    responseHeaders = { };
    speaks = "http";
    auth = null;
  };
  # Older builders refuse these keys.
  unusedAuth = {
    only = [ ];
    allowPreflight = false;
    allowOtherInterfaces = false;
  };
  withoutUnusedAuth =
    port:
    port
    // lib.optionalAttrs (port.auth or null != null) {
      auth = lib.filterAttrs (key: value: unusedAuth ? ${key} -> value != unusedAuth.${key}) port.auth;
    };
  portsWith =
    keep:
    lib.mapAttrs (
      _: port: lib.filterAttrs (key: value: route ? ${key} -> keep key value) (withoutUnusedAuth port)
    ) cfg.ports;

  # agent.nix appends this device with `apply`. It does not make the host wait for a readiness notification.
  hasOnlyAgentVsock =
    config.microvm.cloud-hypervisor.extraArgs
    != lib.concatLists options.microvm.cloud-hypervisor.extraArgs.definitions ++ cfg.drives.arguments;

  network = {
    inherit (cfg.network) allowFrom;
    mode = lib.defaultTo "none" cfg.network.mode;
    multiQueue = network.mode != "none" && (plain.tapMultiQueue or false);
  }
  // lib.optionalAttrs cfg.network.hasEgress { inherit (cfg.network) egress allowTo; }
  // lib.optionalAttrs (cfg.network.lans != { }) { inherit (cfg.network) lans; }
  // lib.optionalAttrs cfg.network.ipv6 { inherit (cfg.network) ipv6; };

  memoryMib = (import ./from-microvm.nix).memoryOf config.microvm;

  # QEMU hangs with exactly this much. assertions.nix refuses it in the options that microvm.nix gets unchanged.
  avoidsHang =
    cfg.hypervisor == "qemu"
    && cfg.memory == 2048
    && options.blixard.vm.memory.highestPrio < (lib.mkOptionDefault null).priority;

  # The guest opens the store paths in these, although they reach it from the host.
  commandLines = builtins.toJSON (
    lib.filter builtins.hasContext (
      lib.concatLists (lib.catAttrs "argv" cfg.health.checks ++ lib.optional (cfg.arguments != null) cfg.arguments)
    )
  );

  withoutUnsetKeys = lib.filterAttrs (_: value: value != null && value != { });

  # The spec that hosts receive.
  spec = {
    schema = 1;
    resources = cfg.resources // {
      inherit memoryMib;
    };
    update = only [ "rollback" ] cfg.update;
    # `auto` is the default of both keys. Older builders do not know it, but accept a missing key.
    placement = removeAttrs cfg.placement (
      lib.filter (key: cfg.placement.${key} == "auto") [
        "onPartition"
        "move"
      ]
    );
    # Unused keys are omitted, so that they change no runner and older builders accept the spec.
    health = removeAttrs (cfg.health // { checks = map withoutUnsetKeys cfg.health.checks; }) (
      lib.optional (cfg.health.units == [ ]) "units"
      ++ lib.optional (cfg.health.restartAfterMs == null) "restartAfterMs"
    );
    notify = plain.supportsNotifySocket or false && !hasOnlyAgentVsock;
    canShutdown = plain.canShutdown or false;
    interfaces = map (
      interface: interface // { multiQueue = interface.kind == "tap" && (plain.tapMultiQueue or false); }
    ) cfg.interfaces ++ cfg.adopted.interfaces;
    devices = cfg.devices ++ cfg.adopted.devices;
    volumes = map (only [
      "name"
      "image"
      "sizeMib"
      "kind"
      "fsType"
      "label"
    ]) cfg.volumes;
    shares = map (
      share:
      only [
        "tag"
        "source"
        "protocol"
        "readOnly"
      ] share
      // lib.optionalAttrs (share.protocol == "virtiofs") { socket = socketOf share.tag; }
    ) cfg.shares;
  }
  // lib.optionalAttrs cfg.agent.enable { agent = import ./agent-channel.nix { inherit config lib; }; }
  // lib.optionalAttrs cfg.identity.enable { inherit identity; }
  // lib.optionalAttrs (cfg.network.mode != null || cfg.network.hasEgress) { inherit network; }
  // lib.optionalAttrs (cfg.ports != { }) { ports = portsWith (_: _: false); }
  // lib.optionalAttrs (cfg.secrets != [ ]) { inherit (cfg) secrets; }
  // lib.optionalAttrs cfg.hostKey { inherit (cfg) hostKey; }
  // withoutNull { inherit (cfg) schedule timeoutMs arguments; }
  // only [
    "tenant"
    "kind"
    "hypervisor"
    "kvm"
    "stopTimeoutMs"
    "restart"
    "account"
    "vsockCid"
    "credentials"
    "labels"
  ] cfg;

  # The rollout settings that differ from their defaults. They stay out of the runner, so changing them restarts nothing.
  isSet = declared: name: value: value != declared.${name}.default;
  withoutUnset = keys: lib.filterAttrs (key: value: lib.elem key keys -> value != null && value != false && value != [ ]);
  withKey = key: lib.zipListsWith (item: declared: item // withoutUnset [ key ] (only [ key ] declared));
  shareKeys = [ "disposable" "state" "renamedFrom" ];
  withState =
    share:
    share
    // lib.optionalAttrs (share ? state || lib.elem share.tag cfg.stateShares || !lib.hasPrefix "/" share.source) {
      state = true;
      mountPoint = toString (lib.findFirst (candidate: candidate.tag == share.tag) { mountPoint = null; } config.microvm.shares).mountPoint;
    };
  rollout =
    withoutNull {
      inherit (cfg) replicas renamedFrom autostart;
      backup = lib.mapNullable (withoutUnset [ "omitShares" "startEmpty" "verify" ]) cfg.backup;
      volumes = withKey "renamedFrom" spec.volumes cfg.volumes ++ cfg.adopted.volumes;
      shares = map withState (lib.foldr (key: all: withKey key all cfg.shares) spec.shares shareKeys ++ cfg.adopted.shares);
    }
    // {
      labels =
        cfg.labels
        // lib.optionalAttrs lacksQmp { "blixard/no-qmp" = "true"; }
        // cfg.stateLabels
        // lib.optionalAttrs (import ./overlays.nix { inherit config lib; } != "") { "blixard/overlays" = "true"; }
        // lib.optionalAttrs hasPortableCpu { "blixard/cpu" = cpuModel; }
        // lib.optionalAttrs switches config.system.build.blixardSwitch.labels;
    }
    // lib.optionalAttrs (!cfg.autoBackup) { inherit (cfg) autoBackup; }
    // lib.optionalAttrs (cfg.generatedSecrets != { }) { inherit (cfg) generatedSecrets; }
    // lib.optionalAttrs (cfg.ports != { }) { ports = portsWith (key: value: value != route.${key}); }
    // {
      update = spec.update // lib.filterAttrs (isSet options.blixard.vm.update) cfg.update;
    };

  # The runner's copy of a service's spec has the defaults of the keys that the guest cannot see, so that changing them
  # restarts nothing. crates/blixard-core/src/vm/rules/in_place.rs lists the same keys.
  defaultsOf = declared: lib.mapAttrs (name: _: declared.${name}.default);
  fixedPlacement = removeAttrs spec.placement [ "move" ];
  unseen = lib.optionalAttrs (cfg.kind == "service") (
    {
      labels = { };
      update = defaultsOf options.blixard.vm.update spec.update;
      placement =
        fixedPlacement // defaultsOf options.blixard.vm.placement (removeAttrs fixedPlacement [ "onPartition" ]);
      health = defaultsOf options.blixard.vm.health (only [ "activeForMs" "deadlineMs" ] spec.health) // {
        # A command's store paths must stay in the closure.
        checks = lib.filter (check: builtins.hasContext (builtins.toJSON check)) spec.health.checks;
      };
    }
    // lib.optionalAttrs (spec ? ports) { ports = lib.mapAttrs (_: port: port // { publish = null; }) spec.ports; }
    // lib.optionalAttrs (spec ? network) { network = spec.network // { allowFrom = [ ]; }; }
  );

  runner =
    pkgs.runCommand "microvm-${config.networking.hostName}"
      {
        passAsFile = [ "spec" ];
        # This copy is only informative. It shows the former default for `auto`, because another text would change
        # the store path of every runner and restart every guest.
        spec = builtins.toJSON (lib.recursiveUpdate { placement.onPartition = "stop"; } (spec // unseen));
        passthru = plain.passthru or { } // {
          blixard = cfg.spec;
          inherit (cfg) liveMigration mountPoints adoptedIndexes;
          inherit extendModules;
        };
        meta.mainProgram = "microvm-run";
      }
      (
        ''
          mkdir -p $out/share/blixard
          ln -s ${plain}/bin $out/bin
          ln -s ${plain}/share/microvm $out/share/microvm
          cp "$specPath" $out/share/blixard/spec.json
        ''
        + lib.optionalString (hidesSystem && !switches) ''
          cp ${contents} $out/share/blixard/contents
        ''
        + lib.optionalString switches ''
          cat ${contents} ${config.system.build.blixardSwitch.gaps} > $out/share/blixard/contents
          cp ${config.system.build.blixardSwitch.manifest} $out/share/blixard/switch.json
        ''
        # Makes `blixard-lease` read the status that task.nix prints.
        + lib.optionalString cfg.reportExitStatus ''
          : > $out/share/blixard/reports-exit-status
        ''
      );
in
{
  imports = [
    ./options.nix
    ./adopted.nix
    ./agent.nix
    ./assertions.nix
    ./drives.nix
    ./host-key.nix
    ./host-store.nix
    ./hypervisor.nix
    ./identity.nix
    ./interface-names.nix
    ./lans.nix
    ./memory.nix
    ./migration.nix
    ./mistakes.nix
    ./network.nix
    ./replicas.nix
    ./secret-files.nix
    ./state
    ./stop-timeout.nix
    ./store
    ./switch
    ./task.nix
  ];

  options.microvm.kernelParams = lib.mkOption { apply = map withoutRegistrationReference; };

  config = {
    blixard.vm = {
      spec = spec // rollout;
      mountPoints = lib.listToAttrs (map (volume: lib.nameValuePair volume.name (toString volume.mountPoint)) cfg.volumes);
      kind = lib.mkIf cfg.task "task";
      secrets = lib.mkIf (cfg.generatedSecrets != { }) (lib.attrNames cfg.generatedSecrets);
      resources.memoryMib = lib.mkDefault (if avoidsHang then 2047 else cfg.memory);
      resources.vcpus = lib.mkDefault cfg.vcpus;
      # The page tables of the hypervisor and of KVM also count against the VM: up to 6 MiB per GiB of guest memory. An
      # emulating QEMU keeps up to 1 GiB of translated code.
      resources.overheadMib = lib.mkDefault (
        lib.max 256 (128 + memoryMib / 128) + (if isEmulated then 1024 else 0)
      );
      kvm = lib.mkMerge [
        (lib.mkIf (config.microvm.cpu == null) (lib.mkDefault "required"))
        (lib.mkIf isEmulated (lib.mkDefault "unused"))
      ];
      # The system's `type` checks the assertions, whose messages are clearer than the errors of microvm.nix's runner.
      runner = builtins.seq config.system.build.toplevel.type runner;
    };

    fileSystems = lib.listToAttrs (
      map (
        {
          mountPoint,
          fsType,
          kind,
          label,
          sizeMib,
          ...
        }:
        lib.nameValuePair mountPoint {
          # Mount by label, because device letters depend on the machine type.
          device = lib.mkIf (label != null) (lib.mkOverride 90 "/dev/disk/by-label/${label}");
          # Lets assertions.nix report a volume that an override has removed from `microvm.volumes`.
          fsType = lib.mkDefault fsType;
          # Grow the file system when the volume grows. systemd-growfs fails below 32 MiB, which would fail the VM.
          autoResize = lib.mkIf (fsType == "ext4" && kind != "shared" && sizeMib >= 32) (lib.mkDefault true);
        }
      ) cfg.volumes
    );

    # The initrd's PID 1 reads credentials once, and can load only the modules in the initrd.
    boot.initrd.kernelModules = lib.mkIf (firmwareCredentials != { }) [ "qemu_fw_cfg" ];

    system.extraDependencies = lib.optional (builtins.hasContext commandLines) (
      pkgs.writeText "blixard-command-lines" commandLines
    );

    # Each would put the whole source of nixpkgs on the disk of every guest.
    nixpkgs.flake = {
      setFlakeRegistry = lib.mkDefault false;
      setNixPath = lib.mkDefault false;
    };

    microvm = {
      interfaces = map (
        {
          kind,
          id,
          mac,
          ...
        }:
        {
          type = kind;
          inherit id mac;
        }
      ) cfg.interfaces;
      volumes = lib.mkMerge [
        (map diskOf (lib.filter (volume: !isAutomatic volume) cfg.volumes))
        # After the guest's own `microvm.volumes` too, so that they keep their letters.
        (lib.mkOrder 1600 (map diskOf (lib.filter isAutomatic cfg.volumes)))
      ];
      shares = map (
        {
          tag,
          source,
          protocol,
          readOnly,
          mountPoint,
          ...
        }:
        {
          inherit
            tag
            source
            readOnly
            mountPoint
            ;
          proto = protocol;
          socket = if protocol == "virtiofs" then socketOf tag else null;
        }
      ) cfg.shares;
      # This path is private to each VM's unit and the same for all VMs, so a runner can refer to it.
      credentialFiles = lib.mapAttrs (
        name: _: mkDerived "/run/blixard-credentials/${name}"
      ) firmwareCredentials;
      devices = map (path: {
        bus = "pci";
        inherit path;
      }) cfg.devices;
    }
    # microvm.nix has this option since March 2026, and a flake may have locked an older one.
    // lib.optionalAttrs (options.microvm ? machineId) { machineId = lib.mkIf (!hasHistory) (lib.mkDefault machineId); };
  };
}
