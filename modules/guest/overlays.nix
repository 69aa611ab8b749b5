# The commands that make QEMU open the overlays of this guest's local volumes. Empty if it cannot.
{ config, lib }:
let
  cfg = config.blixard.vm;
  inherit (config) microvm;
  indexOf = volume: lib.lists.findFirstIndex (drive: drive.image == volume.image) null microvm.volumes;
  withIndex = volume: index: volume // { inherit index; };
  volumes = lib.filter (volume: volume.kind or "local" == "local") (
    map (volume: withIndex volume (indexOf volume)) cfg.volumes
    ++ lib.zipListsWith withIndex cfg.adopted.volumes cfg.adoptedIndexes.volumes or [ ]
  );
in
lib.optionalString (cfg.kind == "service") ((import ./from-microvm.nix).overlayCommands microvm volumes)
