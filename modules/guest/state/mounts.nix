# The volumes and shares on which a guest can keep state across restarts.
{ config, lib }:
let
  cfg = config.blixard.vm;
  adoptedShares = lib.filter (share: lib.elem share.tag (lib.catAttrs "tag" cfg.adopted.shares)) config.microvm.shares;
in
lib.filter (volume: volume.kind != "ephemeral") cfg.volumes
++ lib.filter (volume: volume.mountPoint or null != null) cfg.adopted.volumes
++ lib.filter (share: !share.readOnly && share.source != builtins.storeDir) (cfg.shares ++ adoptedShares)
