# Describes a guest of microvm.nix in the terms of a spec. The daemon embeds this file, so it must import nothing.
let
  letters = text: builtins.genList (at: builtins.substring at 1 text) (builtins.stringLength text);
  # `VmName::of_configuration` in blixard-model/src/name.rs.
  vmName = builtins.replaceStrings (letters "ABCDEFGHIJKLMNOPQRSTUVWXYZ_") (
    letters "abcdefghijklmnopqrstuvwxyz-"
  );

  isAbsolute = path: builtins.substring 0 1 path == "/";
  isBelow =
    directory: path: builtins.substring 0 (builtins.stringLength directory + 1) path == "${directory}/";
  # Removes `.` and repeated or trailing slashes. `..` stays, and is rejected later.
  normalize =
    given:
    let
      path = builtins.unsafeDiscardStringContext (toString given);
      isPart = part: builtins.isString part && part != "" && part != ".";
      parts = builtins.filter isPart (builtins.split "/" path);
    in
    if parts == [ ] then
      path
    else
      (if isAbsolute path then "/" else "") + builtins.concatStringsSep "/" parts;

  # The last part of a path, as a name of the schema: lower-case letters, digits and `-`.
  nameOf =
    path:
    builtins.replaceStrings [ "." " " ] [ "-" "-" ] (
      vmName (baseNameOf (builtins.unsafeDiscardStringContext (toString path)))
    );

  # microvm.nix has no version number, and a flake may lock any revision. It has had this option since then.
  predatesDecember2026 = microvm: !microvm ? crosvm.memoryBase;

  firecrackerDrive = microvm: id: path: readOnly: {
    drive_id = id;
    path_on_host = path;
    is_root_device = false;
    is_read_only = readOnly;
    io_engine = microvm.firecracker.driveIoEngine;
  };
  # The drives of the user's `settings`, or else those that microvm.nix generates. `extraConfig` can only replace the
  # whole list. The default cache type, `Unsafe`, offers the guest no flush, so `fsync` would end in the host's page cache.
  firecrackerDrives =
    microvm: settings:
    map (drive: (if drive.is_read_only or false == true then { } else { cache_type = "Writeback"; }) // drive) (
      settings.drives or (
        [ (firecrackerDrive microvm "store" microvm.storeDisk true) ]
        ++ map (volume: firecrackerDrive microvm volume.image volume.image volume.readOnly or false) microvm.volumes
      )
    );
  ignoresFsync =
    microvm:
    microvm.hypervisor == "firecracker"
    && builtins.any (drive: drive.is_read_only or false != true && drive.cache_type or null != "Writeback") (
      microvm.firecracker.extraConfig.drives or (map (volume: { is_read_only = volume.readOnly or false; }) microvm.volumes)
    );
  fsyncModule = { config, lib, ... }: {
    options.microvm.firecracker.extraConfig = lib.mkOption {
      apply = settings: settings // { drives = firecrackerDrives config.microvm settings; };
    };
  };

  # The commands that make QEMU open a volume's overlay instead of its image, while that exists. See docs/design/data.md.
  # `volumes` has the name of each local volume, and its index in `microvm.volumes`. There are no commands unless they cover all.
  overlayCommands =
    microvm: volumes:
    let
      # The runner may create such an image again, which would leave its overlay on other data.
      isInPreStart = { image, ... }: builtins.replaceStrings [ (baseNameOf image) ] [ "" ] microvm.preStart != microvm.preStart;
      canCover = drive: !drive.readOnly or false && !isInPreStart drive;
      isCovered = { index, ... }: index != null && canCover (builtins.elemAt microvm.volumes index);
      commandFor =
        { name, index, ... }:
        let
          # As microvm.nix names the drives.
          drive = "drive.vd${builtins.substring (index + (if microvm.storeOnDisk then 1 else 0)) 1 "abcdefghijklmnopqrstuvwxyz"}";
        in
        ''
          if [ -e .${name}.overlay ]; then echo " -set ${drive}.file=.${name}.overlay -set ${drive}.format=qcow2"; fi
        '';
      # Only QMP can merge an overlay while the guest runs.
      isSupported = microvm.hypervisor == "qemu" && microvm.socket or null != null && microvm ? extraArgsScript;
    in
    if isSupported && builtins.all isCovered volumes then builtins.concatStringsSep "" (map commandFor volumes) else "";
  plainOverlayCommands =
    microvm:
    let
      local = index: { image, autoCreate ? true, ... }: if autoCreate then [ { inherit index; name = nameOf image; } ] else [ ];
      all = builtins.genList (index: local index (builtins.elemAt microvm.volumes index)) (builtins.length microvm.volumes);
    in
    overlayCommands microvm (builtins.concatLists all);
  # A script for `microvm.extraArgsScript` that runs `commands` after the user's own.
  argumentsScript =
    pkgs: commands: script:
    toString (
      pkgs.writeShellScript "blixard-qemu-arguments" ''
        set -o errexit
        ${if script == null then "" else script}
        ${commands}
      ''
    );
  overlayModule = { config, lib, pkgs, ... }: {
    options.microvm = {
      extraArgsScript = lib.mkOption { apply = argumentsScript pkgs (plainOverlayCommands config.microvm); };
      blixardOverlays = lib.mkOption {
        internal = true;
        # Any other runner may ignore the script.
        default = config.microvm.declaredRunner.drvPath == config.microvm.runner.qemu.drvPath;
      };
    };
  };

  # Gives a guest without the guest module what its volumes need: flushes under Firecracker, and overlays under QEMU.
  withSafeVolumes =
    machine:
    let
      inherit (machine.config) microvm;
      modules =
        (if ignoresFsync microvm && microvm ? firecracker.extraConfig then [ fsyncModule ] else [ ])
        ++ (if plainOverlayCommands microvm != "" then [ overlayModule ] else [ ]);
      isPlain = !machine.config ? blixard.vm && machine ? extendModules;
    in
    if isPlain && modules != [ ] then machine.extendModules { inherit modules; } else machine;

  # The most memory that the hypervisor gives a guest, in MiB.
  memoryOf =
    microvm:
    let
      hotplug = microvm.hotplugMem or 0;
      bootsWithHotplugSize = microvm.hypervisor == "cloud-hypervisor" && predatesDecember2026 microvm;
    in
    hotplug + (if bootsWithHotplugSize && hotplug > microvm.mem then hotplug else microvm.mem);

  # Converts the `microvm` options of a guest to a spec. Lists keep their order, so that an error in the spec can be
  # traced back to its option. Spec validation removes the key `microvmNix` (blixard-core/src/microvm_nix.rs): it marks
  # the spec as converted, and lists the rejected options that a spec cannot express.
  convert =
    name: microvm:
    let
      runner = microvm.declaredRunner;

      interface =
        {
          type,
          id,
          mac,
          macvtap ? { },
          # network.nix gives the hypervisor a tap in place of a macvtap.
          declaredType ? type,
          ...
        }:
        {
          kind = declaredType;
          inherit id mac;
          multiQueue = type == "tap" && (runner.tapMultiQueue or false);
        }
        // (if declaredType == "macvtap" then { macvtap = { inherit (macvtap) link mode; }; } else { });

      volume =
        {
          image,
          autoCreate ? true,
          fsType ? "ext4",
          label ? null,
          mountPoint ? null,
          ...
        }@volume:
        {
          name = nameOf image;
          image = normalize image;
        }
        // (
          if autoCreate then
            {
              inherit label fsType;
              sizeMib = volume.size;
              mountPoint = if mountPoint == null then null else normalize mountPoint;
            }
          else
            # microvm.nix does not create this image, so the operator of the hosts provides it.
            {
              sizeMib = 1;
              kind = "shared";
            }
        );

      share =
        {
          tag,
          source,
          proto,
          readOnly ? false,
          socket ? null,
          mountPoint ? null,
          ...
        }:
        {
          inherit tag;
          source = normalize source;
          protocol = proto;
        }
        // (if isAbsolute (toString source) then { } else { mountPoint = toString mountPoint; })
        // (if readOnly then { inherit readOnly; } else { })
        // (
          if proto == "virtiofs" then { socket = if socket == null then null else normalize socket; } else { }
        );

      messageIf = condition: message: if condition then [ message ] else [ ];
      messagesOfEach =
        option: check:
        builtins.concatLists (
          builtins.genList (
            at:
            map (message: "microvm.${option}[${toString at}].${message}") (
              check (builtins.elemAt microvm.${option} at)
            )
          ) (builtins.length microvm.${option})
        );

      interfaceRefusals =
        { type, id, ... }:
        messageIf (type == "bridge")
          "type: ${id} has the type \"bridge\", for which QEMU needs root; use \"tap\", and name the bridge in `host.bridge` of blixardd.toml";

      volumeRefusals =
        {
          autoCreate ? true,
          mkfsExtraArgs ? [ ],
          imageType ? "raw",
          ...
        }:
        let
          shared = "set `autoCreate = false` and name an existing image in `host.shared_volumes` of blixardd.toml";
        in
        messageIf (autoCreate && mkfsExtraArgs != [ ])
          "mkfsExtraArgs: not supported, because mkfs runs as root on the host; remove it (`blixard volume import` adopts a disk that you formatted yourself)"
        ++
          messageIf (autoCreate && imageType != "raw")
            "imageType: Blixard creates raw images only, not ${imageType}; use \"raw\" (`qemu-img convert -O raw` converts a disk), or ${shared}";

      shareRefusals =
        {
          proto,
          source,
          extraArgs ? [ ],
          dax ? false,
          ...
        }:
        messageIf (proto == "virtiofs" && extraArgs != [ ])
          "extraArgs: not supported, because the host's virtiofsd runs as root; remove it"
        ++ messageIf (proto == "virtiofs" && dax) "dax: not supported, because virtiofsd serves every share; remove it"
        ++
          messageIf (isAbsolute (normalize source) && builtins.match ".*/[.][.](/.*)?" (normalize source) != null)
            "source: \"${normalize source}\" contains `..`; write \"${toString (/. + normalize source)}\", or what `realpath` prints if the path has a link";

      deviceRefusals =
        { bus, path, ... }:
        messageIf (bus == "usb")
          "bus: ${path} is a USB device, which Blixard cannot pass through; pass its USB controller, which is a PCI device"
        ++ messageIf (bus != "usb" && bus != "pci") "bus: ${path} is a ${bus} device, but Blixard passes through only PCI devices; remove it";

      # The hypervisor can write only to its temporary directories, the VM's own directories and its 9p shares.
      socket = if (microvm.socket or null) == null then "" else normalize microvm.socket;
      writableDirectories = [
        "/tmp"
        "/var/tmp"
        "/dev/shm"
      ]
      ++ map (one: normalize one.source) (
        builtins.filter (one: one.proto == "9p" && !(one.readOnly or false)) microvm.shares
      );
      isWritable =
        path:
        builtins.any (directory: isBelow directory path) writableDirectories
        || builtins.replaceStrings [ "vms/default/${vmName name}/" ] [ "" ] path != path;
      socketIsUsable = !(isAbsolute socket) || isWritable socket;

      # modules/guest/hypervisor.nix corrects these defaults of microvm.nix. Without that module, only `withSafeVolumes` changes the runner.
      firecracker = microvm.firecracker.extraConfig or { };
      isFirecracker = microvm.hypervisor == "firecracker";
      isFirecrackerOnX86 = isFirecracker && runner.system == "x86_64-linux";
      hasOddVcpus = microvm.vcpu > 1 && builtins.bitAnd microvm.vcpu 1 == 1;
      ignoresShutdown =
        !(firecracker ? boot-source.boot_args) && !(builtins.elem "i8042.nopnp=0" microvm.kernelParams);
      runnerWarnings =
        messageIf (ignoresFsync microvm)
          "Firecracker ignores this guest's `fsync`, so a crash of the host can corrupt its volumes; remove `cache_type` from its drives, or update microvm.nix"
        ++
          messageIf (isFirecrackerOnX86 && ignoresShutdown)
            "this Firecracker guest may ignore a shutdown request, and is then killed; add \"i8042.nopnp=0\" to `boot.kernelParams`";
      withWarnings =
        value:
        builtins.foldl' (rest: text: builtins.trace "warning: ${name}: ${text}" rest) value (runnerWarnings ++ warnings);

      # The options that only the host module of microvm.nix applies. checks/offline/expected-microvm-options.nix has all.
      hasVirtiofs = builtins.any (one: one.proto == "virtiofs") microvm.shares;
      ownVirtiofsd = "ignored, because Blixard configures the host's virtiofsd; remove it";
      virtiofsdDefaults = {
        group = "kvm";
        inodeFileHandles = "prefer";
        threadPoolSize = "`nproc`";
      };
      isChanged = defaults: given: key: given.${key} or null != null && given.${key} != defaults.${key};
      changedKeys = defaults: given: builtins.filter (isChanged defaults given) (builtins.attrNames defaults);
      shareWarnings =
        given:
        map (key: "${key}: ${ownVirtiofsd}") (
          if given.proto == "virtiofs" then changedKeys { cache = "auto"; posixAcl = true; } given else [ ]
        );
      hasOwnVirtiofsd =
        microvm ? virtiofsd.package
        && microvm ? vmHostPackages
        && microvm.virtiofsd.package.name != microvm.vmHostPackages.virtiofsd.name;
      # microvm.nix defines these scripts itself, for the devices that Blixard sets up in their place.
      hasInterface = wanted: builtins.any (one: one.type == wanted) microvm.interfaces;
      generatedScripts = {
        tap-up = hasInterface "tap";
        tap-down = hasInterface "tap";
        macvtap-up = hasInterface "macvtap";
        macvtap-down = hasInterface "macvtap";
        pci-setup = microvm.devices != [ ];
        virtiofsd-run = hasVirtiofs;
      };
      isExtended =
        script:
        let
          lines = builtins.filter builtins.isString (builtins.split "\n" microvm.binScripts.${script});
          isGenerated = line: builtins.match " *(set -e?ou pipefail|fi|if \\[ -e /sys/class/net/.*|.*/bin/ip (link (delete|set) '[^']*'( up)?|tuntap add .*))?" line != null;
        in
        builtins.elem script [ "tap-up" "tap-down" ] && !builtins.all isGenerated lines;
      ownScripts = builtins.filter (script: !(generatedScripts.${script} or false) || isExtended script) (
        builtins.filter (script: generatedScripts ? ${script}) (builtins.attrNames (microvm.binScripts or { }))
      );

      # A path in an argument, such as that of `unix:/var/lib/microvms/web/tty.sock,server=on`.
      pathsIn =
        argument:
        map (found: builtins.elemAt found 1) (
          builtins.filter builtins.isList (
            builtins.split "(^|[=:, ])(/(home|mnt|root|run|srv|var)/[^, ]*)" (builtins.unsafeDiscardStringContext (toString argument))
          )
        );
      isUnwritable = path: !isWritable path && builtins.substring 0 12 path != "/run/blixard";
      unwritablePaths = builtins.filter isUnwritable (
        builtins.concatMap pathsIn (microvm.${microvm.hypervisor}.extraArgs or [ ])
      );
      overlay = microvm.writableStoreOverlay or null;
      holdsOverlay =
        one:
        one.proto == "virtiofs"
        && one.mountPoint or null != null
        && isBelow (normalize one.mountPoint) "${normalize overlay}/";

      # These hold with and without the guest module.
      warnings =
        messagesOfEach "shares" shareWarnings
        ++ map (key: "microvm.virtiofsd.${key}: ${ownVirtiofsd}") (
          if hasVirtiofs then changedKeys virtiofsdDefaults (microvm.virtiofsd or { }) else [ ]
        )
        ++
          messageIf (hasVirtiofs && hasOwnVirtiofsd)
            "microvm.virtiofsd.package: ignored; set `services.blixard.settings.host.virtiofsd_command` on the host"
        ++
          messageIf (microvm.registerWithMachined or false)
            "microvm.registerWithMachined: ignored, so `machinectl` does not list the VM; use `blixard vm` commands"
        ++ map (
          script:
          "microvm.binScripts.${script}: Blixard never runs it; move your commands to a unit of the host that depends on blixard-vm@${vmName name}.target"
        ) ownScripts
        ++ map (
          path:
          "microvm.${microvm.hypervisor}.extraArgs: the hypervisor cannot write to ${path}, or create a socket there; if it must, use a relative name, which is in the VM's directory"
        ) unwritablePaths
        ++
          messageIf (overlay != null && builtins.any holdsOverlay microvm.shares)
            "microvm.writableStoreOverlay: ${overlay} is on virtiofs, which here lacks the attributes that overlayfs needs; mount a volume there";

      itemRefusals =
        messagesOfEach "interfaces" interfaceRefusals
        ++ messagesOfEach "volumes" volumeRefusals
        ++ messagesOfEach "shares" shareRefusals
        ++ messagesOfEach "devices" deviceRefusals;
      # A guest with the guest module has always deployed with these, so there they are warnings.
      laterRefusals =
        messageIf (hasVirtiofs && (microvm.virtiofsd.extraArgs or [ ]) != [ ])
          "microvm.virtiofsd.extraArgs: not supported, because the host's virtiofsd runs as root; remove it"
        ++
          messageIf (!socketIsUsable)
            "microvm.socket: the hypervisor cannot write to \"${socket}\"; remove the option, or use a relative name such as \"control.sock\"";
      refusals =
        itemRefusals
        ++ laterRefusals
        ++
          messageIf (isFirecrackerOnX86 && hasOddVcpus && firecracker.machine-config.smt or true)
            "microvm.vcpu: Firecracker cannot start with SMT and ${toString microvm.vcpu} vCPUs; use an even number, or set `microvm.firecracker.extraConfig.machine-config.smt = false`";

      kvm =
        if microvm.hypervisor != "qemu" || (microvm.cpu or null) == null then
          "required"
        else if
          ((microvm.qemu.machineOpts or null) != null && (microvm.qemu.machineOpts.accel or "") == "tcg")
        then
          "unused"
        else
          "preferred";

      derived = {
        schema = 1;
        resources = rec {
          vcpus = microvm.vcpu;
          memoryMib = memoryOf microvm;
          # Same formula as the guest module: page tables grow with memory, and emulation caches translated code.
          overheadMib =
            let
              grown = 128 + memoryMib / 128;
            in
            (if grown > 256 then grown else 256) + (if kvm == "unused" then 1024 else 0);
        };
        inherit (microvm) hypervisor;
        inherit kvm;
        notify = runner.supportsNotifySocket or false;
        canShutdown = runner.canShutdown or false;
        # The account that microvm.nix's host module uses and its scripts expect. A runner that switches to its own user
        # must start as root.
        account =
          if (microvm.user or null) != null then
            {
              user = "root";
              group = "root";
            }
          else
            {
              user = "microvm";
              group = "kvm";
            };
        interfaces = map interface microvm.interfaces;
        volumes = map volume microvm.volumes;
        shares = map share microvm.shares;
        vsockCid = microvm.vsock.cid or null;
        devices = map (device: device.path) microvm.devices;
        credentials = builtins.mapAttrs (_: toString) (microvm.credentialFiles or { });
      }
      # blixard-model/src/legacy/labels.rs reads these labels.
      // (if microvm.hypervisor == "qemu" && microvm.socket or "" == null then { labels."blixard/no-qmp" = "true"; } else { })
      // (if microvm.blixardOverlays or false then { labels."blixard/overlays" = "true"; } else { });
    in
    {
      inherit derived itemRefusals laterRefusals warnings;
      spec = withWarnings derived // { microvmNix = { inherit refusals; }; };
    };
in
{
  inherit
    argumentsScript
    convert
    firecrackerDrive
    firecrackerDrives
    memoryOf
    overlayCommands
    predatesDecember2026
    vmName
    withSafeVolumes
    ;
}
