# The commands that make QEMU open a volume's overlay instead of its image, while that exists. See docs/design/data.md.
# There are none unless they cover each volume on which a host may put an overlay.
{ config, lib }:
let
  cfg = config.blixard.vm;
  inherit (config) microvm;
  # As microvm.nix names the drives.
  letters = lib.drop (if microvm.storeOnDisk then 1 else 0) lib.strings.lowerChars;
  indexOf = volume: lib.lists.findFirstIndex (drive: drive.image == volume.image) null microvm.volumes;
  withIndex = volume: index: volume // { inherit index; };
  volumes = lib.filter (volume: volume.kind or "local" == "local" && !lib.hasPrefix "/" volume.image) (
    map (volume: withIndex volume (indexOf volume)) cfg.volumes
    ++ lib.zipListsWith withIndex cfg.adopted.volumes cfg.adoptedIndexes.volumes or [ ]
  );
  isWritable = { index, ... }: index != null && !(lib.elemAt microvm.volumes index).readOnly or false;
  commandFor =
    { name, index, ... }:
    let
      drive = "drive.vd${lib.elemAt letters index}";
    in
    ''
      if [ -e .${name}.overlay ]; then echo " -set ${drive}.file=.${name}.overlay -set ${drive}.format=qcow2"; fi
    '';
  # Only QMP can merge an overlay while the guest runs.
  isSupported = cfg.hypervisor == "qemu" && microvm.socket != null && cfg.kind == "service" && lib.all isWritable volumes;
in
lib.optionalString isSupported (lib.concatMapStrings commandFor volumes)
