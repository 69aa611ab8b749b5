# The volumes and shares on which a guest can keep state across restarts.
{ config, lib }:
lib.filter (volume: volume.kind != "ephemeral") config.blixard.vm.volumes
++ lib.filter (share: !share.readOnly && share.source != builtins.storeDir) config.blixard.vm.shares
