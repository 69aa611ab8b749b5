# Takes the `microvm.*` options that a guest has set itself into the spec, as they are without this module.
{
  config,
  lib,
  options,
  ...
}:
let
  cfg = config.blixard.vm;
  inherit (config) microvm;
  # This module appends arguments that depend on the whole system.
  withDefinedArguments =
    hypervisor:
    microvm.${hypervisor} // { extraArgs = lib.concatLists options.microvm.${hypervisor}.extraArgs.definitions; };
  converted = (import ./from-microvm.nix).convert config.networking.hostName (
    microvm // lib.genAttrs [ "qemu" "cloud-hypervisor" ] withDefinedArguments
  );

  # Which items of each list no option of `blixard.vm` explains, and a host must provide.
  isAdopted = {
    interfaces = { type, id, ... }@interface: type != "user" && !(interface ? isBlixards) && !lib.elem id (lib.catAttrs "id" cfg.interfaces);
    volumes = { image, ... }: !lib.elem image ([ ".identity.tar" ] ++ map (import ./image.nix) cfg.volumes);
    shares =
      share: !lib.elem share.tag (lib.catAttrs "tag" cfg.shares) && (share.proto != "9p" || share.source != builtins.storeDir);
    devices = { path, ... }: !lib.elem path cfg.devices;
  };
  adoptedIndexes = lib.mapAttrs (
    key: test: lib.concatLists (lib.imap0 (index: item: lib.optional (test item) index) microvm.${key})
  ) isAdopted;
  adopted = lib.mapAttrs (key: map (lib.elemAt converted.derived.${key})) adoptedIndexes;

  # The files of such a guest belong to the account under which microvm.nix has run it.
  opensHostFiles =
    lib.any (volume: lib.hasPrefix "/" volume.image) adopted.volumes || lib.any (share: share.protocol == "9p") adopted.shares;

  # Each setting has two options, and the one that the user leaves alone follows the other.
  isSet = option: option.highestPrio < (lib.mkOptionDefault null).priority;
  declared = options.blixard.vm;
  isOverridden = option: option.highestPrio < (lib.mkDefault null).priority;
  # Just weaker than a plain definition, so that a user's value reaches assertions.nix instead of causing a conflict.
  derive = condition: value: lib.mkIf condition (lib.mkOverride (lib.modules.defaultOverridePriority + 1) value);
  hostCredentials = lib.attrNames (
    lib.filterAttrs (
      _: path: !lib.any (prefix: lib.hasPrefix prefix (toString path)) [ builtins.storeDir "/run/blixard-credentials/" ]
    ) (microvm.credentialFiles or { })
  );
  unknownTags = lib.subtractLists (lib.catAttrs "tag" microvm.shares) cfg.stateShares;
in
{
  options.blixard.vm = {
    stateShares = lib.mkOption {
      type = lib.types.listOf lib.types.str;
      default = [ ];
      example = [ "data" ];
      description = "The tags of the shares in `microvm.shares` that hold state, like `state` in `blixard.vm.shares`.";
    };
    adopted = lib.mkOption {
      type = lib.types.raw;
      internal = true;
      description = "The items of the spec's lists that come from the options of microvm.nix.";
    };
    adoptedIndexes = lib.mkOption {
      type = lib.types.raw;
      internal = true;
      description = "The index of each adopted item in its option, for error messages.";
    };
  };

  config = {
    warnings =
      converted.warnings
      ++ converted.laterRefusals
      ++ map (
        name:
        "microvm.credentialFiles.${name}: the hypervisor may be unable to read this file, and another host lacks it; use blixard.vm.credentials or blixard.vm.secrets"
      ) hostCredentials;
    assertions =
      map (message: {
        assertion = false;
        inherit message;
      }) converted.itemRefusals
      ++ [
        {
          assertion = unknownTags == [ ];
          message = "blixard.vm.stateShares: no share has the tag ${toString unknownTags}; use the `tag` of one of microvm.shares.";
        }
      ];
    blixard.vm = {
      inherit adopted;
      adoptedIndexes = lib.filterAttrs (_: indexes: indexes != [ ]) adoptedIndexes;
      account = lib.mkIf (opensHostFiles || microvm.user or null != null) (lib.mkOverride 1400 converted.derived.account);
    };
    microvm = {
      hypervisor = derive (isSet declared.hypervisor) cfg.hypervisor;
      vcpu = derive (isSet declared.vcpus || isOverridden declared.resources.vcpus) cfg.resources.vcpus;
      mem = derive (isSet declared.memory || isOverridden declared.resources.memoryMib) cfg.resources.memoryMib;
      vsock.cid = derive (isSet declared.vsockCid) cfg.vsockCid;
    };
  };
}
