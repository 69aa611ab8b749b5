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
  # Whether to list the names of all configurations, and the tenants with repositories. That is cheap, but can fail in a way that cannot be caught here.
  withConfigurations ? false,
  # Whether a description also has the `runner` itself, for callers in Nix.
  withRunners ? false,
  # Adds `modules` to each guest that NixOS has generated, and maps its `spec`. See nix/local/adapter.nix.
  adapter ? {
    modules = [ ];
    spec = spec: spec;
  },
  microvmNix ? import ../../../modules/guest/from-microvm.nix,
}:
outputs:
let
  microvms = outputs.microvms or { };
  listed = outputs.blixard.microvmNix or [ ];
  configurations = outputs.nixosConfigurations or { };

  inherit (microvmNix) vmName convert withSafeVolumes;
  withVmName = name: builtins.filter (other: vmName other == name);

  of = output: name: { inherit output name; };
  # A configuration is selected by its own name, or by the name of its VM. `HOST.GUEST` and `HOST.*` select guests of a host.
  ofConfiguration =
    name:
    let
      parts = builtins.match "([^.]+)[.](.+)" name;
    in
    if configurations ? ${name} then
      of "nixosConfigurations" name
    else if parts != null then
      ofConfiguration (builtins.head parts) // { guest = builtins.elemAt parts 1; }
    else
      of "nixosConfigurations" (builtins.head (withVmName name (builtins.attrNames configurations) ++ [ name ]));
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

  description =
    vm: runner: spec:
    {
      inherit (vm) output name;
      inherit (runner) system;
      spec = if builtins.isAttrs spec then adapter.spec spec else spec;
      drv = builtins.unsafeDiscardStringContext runner.drvPath;
      out = builtins.unsafeDiscardStringContext runner.outPath;
    }
    // (if withRunners then { inherit runner; } else { });

  isAdaptable = value: adapter.modules != [ ] && value ? extendModules;
  adapted = machine: if isAdaptable machine then machine.extendModules { inherit (adapter) modules; } else machine;

  describeRunner =
    vm: given:
    let
      runner = if isAdaptable given then (adapted given).config.blixard.vm.runner else given;
    in
    if given ? drvPath then
      description vm runner (withNewerKeys runner (runner.blixard or null))
    else if given ? config.system then
      throw "a NixOS configuration, not a runner; move it to `nixosConfigurations` and list it in `blixard.microvmNix`, or pass its modules to `blixard.lib.mkMicrovms`"
    else
      throw "not a runner; if it is a NixOS module, write `microvms = blixard.lib.mkMicrovms { inherit nixpkgs; } { ${vm.name} = …; };`";

  describeMachine =
    vm: machine: finish:
    let
      inherit (withSafeVolumes (adapted machine)) config;
    in
    description vm config.microvm.declaredRunner (finish (specOf vm.name config));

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
      describeRunner vm microvms.${name}
    else if vm.guest or "*" != "*" then
      describeGuest name vm.guest
    else if isHost machine then
      { guests = guestsOf vm; }
    else if !(isGuest machine) && machine.config.microvm.autostart or [ ] != [ ] then
      throw "this host starts guests that it does not declare in `microvm.vms`; deploy their own configurations: ${toString (map (guest: ".#nixosConfigurations.${guest}") machine.config.microvm.autostart)}"
    else if !(isGuest machine) then
      throw "not a microvm.nix guest (no `microvm.declaredRunner`) and not a host with guests (no `microvm.vms`); a guest imports microvm.nixosModules.microvm"
    else if vmName name != name && twins != [ ] then
      throw "its VM name ${vmName name} is also that of nixosConfigurations.${builtins.head twins}; rename one of them"
    else
      describeMachine vm machine withoutHost;

  # Only `describeGuest` may name a guest's host. The parser warns about an empty name, and ignores it.
  withoutHost =
    spec: if spec ? labels."blixard/declared-in" then spec // { labels = spec.labels // { "blixard/declared-in" = ""; }; } else spec;

  isGuest = machine: machine ? config.microvm.declaredRunner;
  # A host may import the guest module too, and then sets `microvm.guest.enable = false`.
  isHost =
    machine:
    (!(isGuest machine) || !(machine.config.microvm.guest.enable or true))
    && (machine.config.microvm.vms or { }) != { };

  # The guests that the host would not start are deployed only on request.
  guestsOf =
    host:
    let
      inherit (configurations.${host.name}.config.microvm) vms;
      starts =
        name:
        (vms.${name}.autostart or true)
        || host ? guest
        || builtins.trace "microvm.vms.${name} is not deployed: it has `autostart = false`; name it, or use --include-stopped" false;
      others = builtins.filter (name: !(vms ? ${name})) (configurations.${host.name}.config.microvm.autostart or [ ]);
      warn = rest: name: builtins.trace "warning: ${host.name}: microvm.autostart has ${name}, which is not in `microvm.vms`; deploy .#nixosConfigurations.${name} too" rest;
      names = builtins.foldl' warn (builtins.filter starts (builtins.attrNames vms)) others;
    in
    if names == [ ] then
      throw "microvm.vms: every guest has `autostart = false`; name the guests to deploy, or use --include-stopped"
    else
      map (guest: host // { inherit guest; }) names;

  describeGuest =
    host: name:
    let
      vm = configurations.${host}.config.microvm.vms.${name} or (throw "this host has no such guest");
      # The same order as in the host module of microvm.nix.
      machine =
        if (vm.flake or null) != null then
          vm.flake.nixosConfigurations.${name} or null
        else if (vm.evaluatedConfig or null) != null then
          vm.evaluatedConfig
        else
          vm.config or null;
      # blixard-model/src/legacy/labels.rs reads this label.
      label."blixard/declared-in" = host;
      finish =
        spec:
        withUnitWarning host name spec
        // { labels = spec.labels or { } // label; }
        // (if vm.autostart or true then { } else { autostart = false; });
    in
    if isGuest machine then
      describeMachine (of "nixosConfigurations" name) machine finish
    else
      throw "no guest configuration; set its `config`, `evaluatedConfig` or `flake`";

  # The host module of microvm.nix defines the guest's unit too. It is the one that has all the templates.
  withUnitWarning =
    host: name:
    let
      unit = "microvm@${name}";
      definitions = configurations.${host}.options.systemd.services.definitionsWithLocations or [ ];
      isHostModule = services: services ? "microvm@" && services ? "microvm-virtiofsd@" && services ? "microvm-pci-devices@";
      isActive = service: service._type or "" != "if" || service.condition;
      isChanged = builtins.any ({ value, ... }: value ? ${unit} && !isHostModule value && isActive value.${unit}) definitions;
    in
    if (builtins.tryEval isChanged).value then
      builtins.trace "warning: ${name}: systemd.services.\"${unit}\" of ${host} has no effect on the VM; let the host's units depend on blixard-vm@${vmName name}.target"
    else
      spec: spec;

  # With Blixard's guest module, the spec is the one of that module.
  specOf =
    name: config: withNewerKeys (config.blixard.vm or { }) (config.blixard.vm.spec or (convert name config.microvm).spec);

  # Most guests have these keys by default. They are not in their specs, because an older builder would reject them.
  withNewerKeys =
    owner: spec:
    let
      mounted = volume: { mountPoint = owner.mountPoints.${volume.name or ""} or null; } // volume;
    in
    if builtins.isAttrs spec then
      spec
      // (if owner.liveMigration or false == true then { liveMigration = true; } else { })
      # blixard-core/src/deploy/microvm_nix.rs removes this key.
      // (if owner.adoptedIndexes or { } != { } then { inherit (owner) adoptedIndexes; } else { })
      // (if owner ? mountPoints && spec ? volumes then { volumes = map mounted spec.volumes; } else { })
    else
      spec;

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
  configurations = if provides && withConfigurations && ask == null then builtins.attrNames configurations else null;
  defined =
    if withConfigurations && ask != null then
      builtins.attrNames microvms ++ builtins.attrNames configurations
    else
      null;
  # `cluster apply` reports a policy that cannot be evaluated.
  repositoryTenants =
    let
      declared = outputs.blixard.cluster.backupRepositories or { };
      tenants = builtins.filter (tenant: declared.${tenant} != { }) (builtins.attrNames declared);
      tried = builtins.tryEval (if builtins.isAttrs declared then builtins.deepSeq tenants tenants else [ ]);
    in
    if withConfigurations && tried.success then tried.value else [ ];
  vms =
    if missing != [ ] then
      [ ]
    else if describe then
      map describeVm asked
    else
      asked;
}
