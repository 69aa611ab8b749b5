# Settings that work on a host, but not in a guest. Only the user's own definitions are inspected.
{
  config,
  lib,
  modulesPath,
  options,
  ...
}:
let
  cfg = config.blixard.vm;
  inherit (config) microvm systemd;
  inherit (import ./state/paths.nix { inherit lib; }) coveredBy;
  inherit (import ./state/storage.nix { inherit config lib; }) storageOf;
  vmName = config._module.args.blixardVmName or config.networking.hostName;

  # NixOS, microvm.nix and Blixard, each by the directory of its modules.
  libraries = [
    modulesPath
    (dirOf (lib.head options.microvm.hypervisor.declarations))
    (toString ./.)
    (toString ../../vm-profiles)
  ];
  isLibrary = definition: lib.any (directory: lib.hasPrefix "${toString directory}/" (toString definition.file)) libraries;
  definitions = options.systemd.services.definitionsWithLocations;
  libraryDefinitions = lib.filter isLibrary definitions;
  userDefinitions = lib.filter (definition: !isLibrary definition) definitions;
  namesIn = lib.concatMap (definition: lib.attrNames definition.value);
  # A name whose definition is below a false `mkIf` is not a service.
  userNames = lib.subtractLists (namesIn libraryDefinitions) (namesIn userDefinitions);
  services = lib.filterAttrs (name: service: lib.elem name userNames && service.enable) systemd.services;
  setting = key: service: map toString (lib.toList service.serviceConfig.${key} or [ ]);
  words = text: lib.remove "" (lib.splitString " " (builtins.unsafeDiscardStringContext text));

  # Everything by which one unit can start another.
  starters = lib.concatMap lib.attrValues [
    systemd.services
    systemd.sockets
    systemd.timers
    systemd.paths
    systemd.targets
  ];
  started = lib.concatMap (
    unit:
    lib.concatMap (key: words (toString unit.unitConfig.${key} or "")) [
      "BindsTo"
      "OnFailure"
      "OnSuccess"
      "Requires"
      "Upholds"
      "Wants"
    ]
    ++ [ (unit.timerConfig.Unit or unit.pathConfig.Unit or unit.socketConfig.Service or "") ]
  ) starters;
  definesWantedBy =
    name: lib.any ({ value, ... }: value ? ${name}.wantedBy || value ? ${name}.content.wantedBy) userDefinitions;
  neverStarts =
    name: service:
    service.wantedBy ++ service.requiredBy ++ service.upheldBy ++ service.aliases == [ ]
    # A oneshot is often run by hand, a template has instances, and an empty command overrides a package's unit.
    && service.serviceConfig.Type or null != "oneshot"
    && !lib.hasInfix "@" name
    && lib.head (setting "ExecStart" service ++ [ "" ]) != ""
    && !service.serviceConfig ? BusName
    && !(systemd.sockets ? ${name} || systemd.timers ? ${name} || systemd.paths ? ${name})
    && !definesWantedBy name
    && !lib.elem "${name}.service" started;

  homes = lib.catAttrs "home" (lib.attrValues config.users.users);
  isHostPath =
    word:
    (lib.hasPrefix "/home/" word || lib.hasPrefix "/usr/" word && word != "/usr/bin/env")
    && !coveredBy homes word
    && storageOf word == "memory";
  commandWarnings =
    name: service: command:
    let
      program = lib.head (builtins.match "[-@:+!|]*(.*)" (lib.head (words command ++ [ "" ])));
      # systemd looks only among its own programs.
      isUnknown =
        builtins.match "[A-Za-z0-9._-]+" program != null
        && builtins.match "systemd-.*|.*ctl|udevadm" program == null
        && !service.serviceConfig ? ExecSearchPath;
      prefix = "${vmName}: systemd.services.${name}.serviceConfig.ExecStart:";
    in
    lib.optional isUnknown "${prefix} systemd does not look for ${program} in PATH. Use its full path, such as \"\${pkgs.PACKAGE}/bin/${program}\"."
    ++ map (
      path: "${prefix} the guest has no ${path}. Put the file into the flake, and write \"\${./${baseNameOf path}}\"."
    ) (lib.filter isHostPath (words command));

  provided = cfg.secrets ++ lib.attrNames (cfg.credentials // microvm.credentialFiles);
  # The credentials of systemd and Blixard have a dot in their names.
  isMissing =
    name:
    builtins.match "[A-Za-z0-9_-]+" name != null
    && !lib.elem name provided
    && !(config.environment.etc ? "credstore/${name}" || config.environment.etc ? "credstore.encrypted/${name}");
  serviceWarnings =
    name: service:
    lib.concatMap (commandWarnings name service) (setting "ExecStart" service)
    ++ map (
      secret:
      "${vmName}: systemd.services.${name} imports the credential ${secret}, which the guest does not get. Set blixard.vm.secrets = [ \"${secret}\" ], or blixard.vm.generatedSecrets.${secret} = { }."
    ) (lib.filter isMissing (setting "ImportCredential" service ++ setting "LoadCredential" service));

  # An imported or adopted disk can have any UUID, and so can one that the user passes to the hypervisor.
  isByUuid = fileSystem: builtins.match "(/dev/disk/by-(part)?uuid/|(PART)?UUID=).*" (toString fileSystem.device) != null;
  mayHaveOtherDisks =
    lib.any (volume: volume.image != ".identity.tar") microvm.volumes
    || microvm.devices != [ ]
    || !lib.all isLibrary (
      lib.concatMap (option: option.definitionsWithLocations or [ ]) [
        options.microvm.qemu.extraArgs
        options.microvm.cloud-hypervisor.extraArgs
        options.microvm.firecracker.extraConfig
        options.microvm.extraArgsScript
      ]
    );
  hostsDisk =
    path:
    "fileSystems.\"${path}\": the guest has no disk ${config.fileSystems.${path}.device}. Do not import a host's hardware-configuration.nix; keep data with blixard.vm.state.";
  # microvm.nix cannot list the file systems of a guest that has everything in its initrd.
  hasStore = microvm.storeOnDisk || lib.any (share: share.source == "/nix/store") microvm.shares;
  hasHostsRoot = hasStore && config.fileSystems ? "/" && isByUuid config.fileSystems."/";
  mountedVolumes = map toString (lib.catAttrs "mountPoint" microvm.volumes);

  misplaced = [
    "domain"
    "domains"
  ];

  isBareNumber = limit: option: lib.any (value: lib.isInt value && value < limit) option.definitions;
  unitWarning =
    key:
    let
      size = toString cfg.${key};
    in
    "${vmName}: blixard.vm.${key} = ${size} means ${size} MiB. Write \"${size}GiB\", or \"${size}MiB\" if that is what you mean.";
in
{
  options.blixard.vm = {
    unstartedServices = lib.mkOption {
      type = lib.types.listOf lib.types.str;
      internal = true;
      description = "A message about each of the user's services that nothing starts.";
    };
  }
  // lib.genAttrs misplaced (
    _:
    lib.mkOption {
      default = null;
      internal = true;
      description = "Refused with a hint. NixOS would suggest unrelated options.";
    }
  );

  config = {
    blixard.vm.unstartedServices = map (
      name:
      "${vmName}: nothing starts systemd.services.${name}. Add wantedBy = [ \"multi-user.target\" ], or wantedBy = [ ] if you start it yourself."
    ) (lib.attrNames (lib.filterAttrs neverStarts services));

    warnings =
      cfg.unstartedServices
      ++ lib.concatLists (lib.mapAttrsToList serviceWarnings services)
      ++ lib.optional (hasHostsRoot && !lib.elem "/" mountedVolumes) "${vmName}: ${hostsDisk "/"}"
      ++ map unitWarning (
        lib.filter (key: isBareNumber 65 options.blixard.vm.${key}) [
          "memory"
          "state"
        ]
      );

    assertions = [
      {
        assertion = hasHostsRoot -> mayHaveOtherDisks;
        message = hostsDisk "/";
      }
    ]
    ++ map (key: {
      assertion = cfg.${key} == null;
      message = "blixard.vm.${key}: a domain belongs to a port, as in blixard.vm.ports.http = { port = 80; domains = [ \"example.org\" ]; }.";
    }) misplaced;
  };
}
