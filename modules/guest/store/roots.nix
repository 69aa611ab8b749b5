# Chooses the packages of a guest's two lower store images. It reads no store path, and builds nothing.
#
# A package that is missed lands in the top image, and a wrong choice costs space or a rebuild. Neither loses a path.
{
  config,
  lib,
  pkgs,
}:
let
  inherit (builtins) unsafeDiscardStringContext;
  enabledIn = set: lib.filter (one: one.enable) (lib.attrValues set);

  # One digit is no version: `dbus-1` is configuration.
  isVersioned =
    name:
    builtins.match ".*-v?([0-9]+[.-][0-9].*|[0-9]{2,}[a-z]?)" name != null
    && builtins.match "(unit|etc|X|initrd|nixos-system)-.*|.*[.](conf|json|ya?ml|toml|ini)" name == null;
  # A derivation without a source may contain settings.
  isPackage =
    drv:
    isVersioned (drv.name or "") && drv.drvAttrs.src or drv.drvAttrs.srcs or drv.drvAttrs.outputHash or null != null;

  # A string's context has derivations, and its text has their outputs' paths. Their names connect the two.
  packagesInText =
    text:
    let
      outputsOf =
        drv: context:
        let
          name = lib.removeSuffix ".drv" (lib.substring 33 (-1) (baseNameOf drv));
        in
        lib.optionals (isVersioned name) (
          map (output: {
            name = name + lib.optionalString (output != "out") "-${output}";
            context.${drv}.outputs = [ output ];
          }) context.outputs or [ ]
        );
      candidates = lib.groupBy (one: one.name) (lib.concatLists (lib.mapAttrsToList outputsOf (builtins.getContext text)));
      matches = builtins.split "(${builtins.storeDir}/[0-9a-z]{32}-([A-Za-z0-9+._?=-]+))" (unsafeDiscardStringContext text);
      withContext =
        match: lib.foldl' builtins.appendContext (lib.head match) (lib.catAttrs "context" candidates.${lib.last match});
    in
    lib.optionals (candidates != { }) (
      map withContext (lib.filter (match: lib.isList match && candidates ? ${lib.last match}) matches)
    );

  inputsOf = drv: map (key: drv.drvAttrs.${key} or null) [ "text" "paths" "chosenOutputs" "pkgs" ];
  packagesIn =
    depth: value:
    if lib.isString value then
      packagesInText value
    else if lib.isList value then
      lib.concatMap (packagesIn depth) value
    else if !lib.isDerivation value then
      lib.optionals (value ? paths) (packagesIn depth value.paths)
    else if isPackage value then
      [ "${value}" ]
    else
      lib.optional (!(value ? drvAttrs.text) && isVersioned (value.name or "")) "${value}"
      ++ lib.optionals (depth > 0) (packagesIn (depth - 1) (inputsOf value));

  # Neither the order of the modules nor a second use may change an image.
  byPath = paths: lib.listToAttrs (map (path: lib.nameValuePair (unsafeDiscardStringContext path) path) paths);

  # What NixOS installs by default. The list is fixed, because `environment.corePackages` differs between guests.
  usual = lib.filter (name: name != "" && pkgs ? ${name}) (
    lib.filter lib.isString (
      builtins.split "[ \n]" ''
        acl attr bashInteractive bashNonInteractive bzip2 cacert coreutils coreutils-full cpio curl dbus dbus-broker diffutils
        findutils gawk glibc gnugrep gnupatch gnused gnutar gzip host iana-etc iproute2 iptables iputils kbd kmod less libcap
        linux-pam logrotate lvm2 nano ncurses netcat nix nsncd openssh perl procps python3 rsync shadow shared-mime-info strace
        sudo util-linux util-linuxMinimal xz zstd
      ''
    )
  );
  inherit (config.boot.kernelPackages) kernel;
  common = byPath (
    map toString (
      [
        kernel
        (lib.getOutput "modules" kernel)
        config.systemd.package
        pkgs.tzdata.out
      ]
      ++ lib.optional config.blixard.vm.agent.enable config.blixard.vm.agent.package
      ++ map (name: lib.getBin pkgs.${name}) usual
    )
  );

  partsOf = service: [
    (lib.attrVals [ "script" "preStart" "postStart" "preStop" "postStop" "reload" ] service)
    (lib.filter (one: lib.isDerivation one && !isPackage one) service.path)
    (lib.attrValues service.serviceConfig)
  ];
  packages = byPath (
    packagesIn 3 [
      config.system.path
      config.system.fsPackages
      (map (script: script.text or script) (lib.attrValues (removeAttrs config.system.activationScripts [ "script" ])))
      (config.system.activatableSystemBuilderCommands or "")
      config.services.udev.path
      config.systemd.packages
      config.systemd.tmpfiles.rules
      (lib.catAttrs "source" (enabledIn config.environment.etc))
      (lib.catAttrs "text" (enabledIn config.systemd.units))
      (map partsOf (enabledIn config.systemd.services))
    ]
  );
in
{
  common = lib.attrValues common;
  packages = lib.attrValues (removeAttrs packages (lib.attrNames common));
}
