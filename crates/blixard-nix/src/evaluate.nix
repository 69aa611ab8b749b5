# Extracts the VMs from the outputs of a flake. Returns lists, because Nix would print an attribute set that has an
# `outPath` as that string; for the same reason a VM's own path is called `out`. Paths are stripped of their string
# context, so nothing is built, but the derivations are still written to the store.
#
# A VM is `microvms.NAME`, or a microvm.nix guest `nixosConfigurations.NAME` that is selected explicitly or listed in
# `blixard.microvmNix`. Other configurations are not evaluated, because each takes about a second. A configuration that
# is a microvm.nix host is not described: it lists the `guests` in its `microvm.vms`, so that they can be split into
# batches.
{
  # null for all VMs, or a list of { output = null or "microvms" or "nixosConfigurations"; name = "…"; }. An item
  # with `guest` is that entry of the configuration's `microvm.vms`.
  ask,
  # Whether to return full descriptions or only names.
  describe,
  # Whether to list the names of all configurations too. That is cheap, but can fail in a way that cannot be caught here.
  withConfigurations ? false,
}:
outputs:
let
  microvms = outputs.microvms or { };
  listed = outputs.blixard.microvmNix or [ ];
  configurations = outputs.nixosConfigurations or { };

  letters = text: builtins.genList (at: builtins.substring at 1 text) (builtins.stringLength text);
  # `VmName::of_configuration` in blixard-types/src/name.rs.
  vmName = builtins.replaceStrings (letters "ABCDEFGHIJKLMNOPQRSTUVWXYZ_") (
    letters "abcdefghijklmnopqrstuvwxyz-"
  );
  withVmName = name: builtins.filter (other: vmName other == name);

  of = output: name: { inherit output name; };
  # A configuration is selected by its own name, or by the name of its VM.
  ofConfiguration =
    name:
    of "nixosConfigurations" (
      if configurations ? ${name} then
        name
      else
        builtins.head (withVmName name (builtins.attrNames configurations) ++ [ name ])
    );
  all = map (of "microvms") (builtins.attrNames microvms) ++ map ofConfiguration listed;
  # Resolves a bare name among the VMs that the flake provides.
  settle =
    vm@{ output, name, ... }:
    if output == "nixosConfigurations" then
      vm // ofConfiguration name
    else if output == null && !(microvms ? ${name}) && withVmName (vmName name) listed != [ ] then
      ofConfiguration (
        if builtins.elem name listed then name else builtins.head (withVmName (vmName name) listed)
      )
    else
      of "microvms" name;
  asked = if ask == null then all else map settle ask;

  isThere =
    { output, name, ... }:
    if output == "microvms" then microvms ? ${name} else configurations ? ${name};
  missing = builtins.filter (vm: !(isThere vm)) asked;

  description = vm: runner: spec: {
    inherit (vm) output name;
    inherit (runner) system;
    inherit spec;
    drv = builtins.unsafeDiscardStringContext runner.drvPath;
    out = builtins.unsafeDiscardStringContext runner.outPath;
  };

  # Errors do not name the attribute: the caller adds it.
  describeVm =
    vm@{ output, name, ... }:
    let
      machine = configurations.${name};
      # Deployed one after the other, they would replace each other.
      twins = builtins.filter (other: other != name) (
        withVmName (vmName name) (builtins.attrNames configurations)
      );
    in
    if output == "microvms" then
      description vm microvms.${name} (withNewerKeys microvms.${name} (microvms.${name}.blixard or null))
    else if vm ? guest then
      describeGuest name vm.guest
    else if isHost machine then
      { guests = guestsOf vm; }
    else if !(isGuest machine) then
      throw "not a microvm.nix guest (no `microvm.declaredRunner`) and not a host with guests (no `microvm.vms`); a guest imports microvm.nixosModules.microvm"
    else if vmName name != name && twins != [ ] then
      throw "its VM name ${vmName name} is also that of nixosConfigurations.${builtins.head twins}; rename one of them"
    else
      description vm machine.config.microvm.declaredRunner (specOf name machine.config);

  isGuest = machine: machine ? config.microvm.declaredRunner;
  # A host may import the guest module too, and then sets `microvm.guest.enable = false`.
  isHost =
    machine:
    (!(isGuest machine) || !(machine.config.microvm.guest.enable or true))
    && (machine.config.microvm.vms or { }) != { };

  # A deployment starts its VMs, so it leaves out the guests that the host would not start either.
  guestsOf =
    host:
    let
      inherit (configurations.${host.name}.config.microvm) vms;
      starts =
        name:
        (vms.${name}.autostart or true)
        || builtins.trace "microvm.vms.${name} is not deployed: it has `autostart = false`" false;
      names = builtins.filter starts (builtins.attrNames vms);
    in
    if names == [ ] then
      throw "microvm.vms: every guest has `autostart = false`; set it to true for the guests to deploy"
    else
      map (guest: host // { inherit guest; }) names;

  describeGuest =
    host: name:
    let
      vm = configurations.${host}.config.microvm.vms.${name};
      # The same order as in the host module of microvm.nix.
      machine =
        if (vm.flake or null) != null then
          vm.flake.nixosConfigurations.${name} or null
        else if (vm.evaluatedConfig or null) != null then
          vm.evaluatedConfig
        else
          vm.config or null;
      spec = specOf name machine.config;
      # `LABEL_DECLARED_IN` in blixard-core/src/deploy/microvm_nix.rs.
      labels = (spec.labels or { }) // {
        "blixard/declared-in" = host;
      };
    in
    if isGuest machine then
      description (of "nixosConfigurations" name) machine.config.microvm.declaredRunner (
        spec // { inherit labels; }
      )
    else
      throw "no guest configuration; set its `config`, `evaluatedConfig` or `flake`";

  # With Blixard's guest module, the spec is the one of that module.
  specOf =
    name: config: withNewerKeys (config.blixard.vm or { }) (config.blixard.vm.spec or (convert name config.microvm));

  # Most guests have these keys by default. They are not in their specs, because an older builder would reject them.
  withNewerKeys =
    owner: spec:
    let
      mounted = volume: { mountPoint = owner.mountPoints.${volume.name or ""} or null; } // volume;
    in
    if builtins.isAttrs spec then
      spec
      // (if owner.liveMigration or false == true then { liveMigration = true; } else { })
      // (if owner ? mountPoints && spec ? volumes then { volumes = map mounted spec.volumes; } else { })
    else
      spec;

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
          ...
        }:
        {
          kind = type;
          inherit id mac;
          multiQueue = type == "tap" && (runner.tapMultiQueue or false);
        }
        // (if type == "macvtap" then { macvtap = { inherit (macvtap) link mode; }; } else { });

      # The last part of a path, as a name of the schema: lower-case letters, digits and `-`.
      nameOf =
        path:
        builtins.replaceStrings [ "." " " ] [ "-" "-" ] (
          vmName (baseNameOf (builtins.unsafeDiscardStringContext (toString path)))
        );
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
          ...
        }:
        {
          inherit tag;
          source = normalize source;
          protocol = proto;
        }
        // (if readOnly then { inherit readOnly; } else { })
        // (
          if proto == "virtiofs" then { socket = if socket == null then null else normalize socket; } else { }
        );

      refuse = condition: message: if condition then [ message ] else [ ];
      refuseEach =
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
        refuse (type == "bridge")
          "type: ${id} has the type \"bridge\", for which QEMU needs root; use \"tap\", and name the bridge in `host.bridge` of blixardd.toml";

      volumeRefusals =
        {
          image,
          autoCreate ? true,
          mkfsExtraArgs ? [ ],
          imageType ? "raw",
          ...
        }:
        let
          shared = "set `autoCreate = false` and name an existing image in `host.shared_volumes` of blixardd.toml";
        in
        refuse (autoCreate && isAbsolute (toString image))
          "image: \"${toString image}\" is an absolute path, but Blixard creates images only in the VM's directory; use the relative name \"${baseNameOf image}\" (`blixard volume import VM:${nameOf image} FILE` adopts the existing disk), or ${shared}"
        ++
          refuse (autoCreate && mkfsExtraArgs != [ ])
            "mkfsExtraArgs: not supported, because mkfs runs as root on the host; remove it (`blixard volume import` adopts a disk that you formatted yourself)"
        ++
          refuse (autoCreate && imageType != "raw")
            "imageType: Blixard creates raw images only, not ${imageType}; use \"raw\" (`qemu-img convert -O raw` converts a disk), or ${shared}";

      shareRefusals =
        {
          source,
          proto,
          extraArgs ? [ ],
          ...
        }:
        refuse (!(isAbsolute (toString source)))
          "source: \"${toString source}\" is a relative path, but Blixard shares only directories that the host lists; use an absolute path and add it to `host.shared_directories` of blixardd.toml, or keep the data on a volume (`microvm.volumes`)"
        ++ refuse (
          proto == "virtiofs" && extraArgs != [ ]
        ) "extraArgs: not supported, because the host's virtiofsd runs as root; remove it";

      deviceRefusals =
        { bus, path, ... }:
        refuse (bus != "pci")
          "bus: ${path} is a USB device, which Blixard cannot pass through; pass its USB controller, which is a PCI device";

      # The hypervisor can write only to its temporary directories, the VM's own directories and its 9p shares.
      socket = if (microvm.socket or null) == null then "" else normalize microvm.socket;
      socketDirectories = [
        "/tmp"
        "/var/tmp"
        "/dev/shm"
      ]
      ++ map (one: normalize one.source) (
        builtins.filter (one: one.proto == "9p" && !(one.readOnly or false)) microvm.shares
      );
      socketIsUsable =
        !(isAbsolute socket)
        || builtins.any (directory: isBelow directory socket) socketDirectories
        || builtins.replaceStrings [ "vms/default/${vmName name}/" ] [ "" ] socket != socket;

      # modules/guest/hypervisor.nix corrects these defaults of microvm.nix. Here the runner is the user's.
      firecracker = microvm.firecracker.extraConfig or { };
      isFirecracker = microvm.hypervisor == "firecracker";
      isFirecrackerOnX86 = isFirecracker && runner.system == "x86_64-linux";
      hasOddVcpus = microvm.vcpu > 1 && builtins.bitAnd microvm.vcpu 1 == 1;
      losesWrites = builtins.any (
        drive: drive.is_read_only or false != true && drive.cache_type or null != "Writeback"
      ) (firecracker.drives or (map (one: { is_read_only = one.readOnly or false; }) microvm.volumes));
      ignoresShutdown =
        !(firecracker ? boot-source.boot_args) && !(builtins.elem "i8042.nopnp=0" microvm.kernelParams);
      warn = condition: text: if condition then builtins.trace "warning: ${name}: ${text}" else value: value;
      withWarnings =
        value:
        warn (isFirecracker && losesWrites)
          "Firecracker ignores this guest's `fsync`, so a crash of the host can corrupt its volumes; import blixard.nixosModules.guest, or see docs/manual/hypervisors.md"
          (
            warn (isFirecrackerOnX86 && ignoresShutdown)
              "this Firecracker guest may ignore a shutdown request, and is then killed; add \"i8042.nopnp=0\" to `boot.kernelParams`"
              value
          );

      refusals =
        refuseEach "interfaces" interfaceRefusals
        ++ refuseEach "volumes" volumeRefusals
        ++ refuseEach "shares" shareRefusals
        ++ refuseEach "devices" deviceRefusals
        ++
          refuse
            (
              builtins.any (one: one.proto == "virtiofs") microvm.shares
              && (microvm.virtiofsd.extraArgs or [ ]) != [ ]
            )
            "microvm.virtiofsd.extraArgs: not supported, because the host's virtiofsd runs as root; remove it"
        ++
          refuse (!socketIsUsable)
            "microvm.socket: the hypervisor cannot write to \"${socket}\"; remove the option, or use a relative name such as \"control.sock\""
        ++
          refuse (isFirecrackerOnX86 && hasOddVcpus && firecracker.machine-config.smt or true)
            "microvm.vcpu: Firecracker cannot start with SMT and ${toString microvm.vcpu} vCPUs; use an even number, or set `microvm.firecracker.extraConfig.machine-config.smt = false`";

      # The same formula as modules/guest/hypervisor-memory.nix.
      hotplug = microvm.hotplugMem or 0;
      bootMemory =
        if microvm.hypervisor == "cloud-hypervisor" && hotplug > microvm.mem then hotplug else microvm.mem;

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
          memoryMib = bootMemory + hotplug;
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
      # `LABEL_NO_QMP` in blixard-core/src/rules/data/moves.rs.
      // (if microvm.hypervisor == "qemu" && microvm.socket or "" == null then { labels."blixard/no-qmp" = "true"; } else { });
    in
    (if refusals == [ ] then withWarnings derived else { }) // { microvmNix = { inherit refusals; }; };

  provides = outputs ? microvms || outputs ? blixard.microvmNix || ask != null;

  # The `name` of a package called `blixard` is not the flake's name.
  flakeName =
    if (outputs.blixard.type or null) == "derivation" then null else outputs.blixard.name or null;

  # Only strings are valid in `blixard.deployment`, and Nix cannot print every other value as JSON.
  printable =
    value:
    if builtins.isString value then
      builtins.unsafeDiscardStringContext value
    else
      "<${builtins.typeOf value}>";
  deployment = outputs.blixard.deployment or { };
in
{
  inherit provides missing;
  # Only the type of any other value is returned, because Nix cannot print every value as JSON.
  flakeName =
    if flakeName == null then
      null
    else if builtins.isString flakeName then
      { text = builtins.unsafeDiscardStringContext flakeName; }
    else
      { type = builtins.typeOf flakeName; };
  deployment =
    if builtins.isAttrs deployment then builtins.mapAttrs (_: printable) deployment else printable deployment;
  configurations = if provides && withConfigurations then builtins.attrNames configurations else null;
  vms =
    if missing != [ ] then
      [ ]
    else if describe then
      map describeVm asked
    else
      asked;
}
