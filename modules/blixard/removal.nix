# Shuts the guests down and removes the cluster network, when a switch removes the module or the role `host`.
#
# NixOS stops removed units in no fixed order. So it stops only blixard-drain, which then stops the others. A new unit
# would not do, because a rollback to an earlier release would remove it too.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.blixard;
  isLeftRunning.unitConfig.X-StopOnRemoval = false;

  programs = [
    config.systemd.package
    pkgs.coreutils
    pkgs.iproute2
    pkgs.nftables
    pkgs.util-linux
  ];
  # crates/blixardd/debian/scripts/prerm has the same steps. One may fail because its object does not exist.
  remove = pkgs.writeShellScript "blixard-remove" ''
    PATH=${lib.makeBinPath programs}
    # A switch stops this unit only to remove it.
    lock=/run/nixos/switch-to-configuration.lock
    if [ ! -e $lock ] || flock --nonblock --shared $lock true; then exit; fi

    for units in blixardd.service 'blixard-vm-*-run.service' 'blixard-vm-*' \
      blixard-{lease,dns,guard,ingress,wireguard}'*' 'blixard*.slice'; do
      # These are ordered after this stop, and would wait for it.
      systemctl stop --job-mode=ignore-dependencies "$units"
    done
    if [ -e /run/blixard/network.json ]; then
      ip link delete blixard-wg 2>/dev/null
      ip rule delete protocol 213 2>/dev/null
      nft delete table ip blixard
      nft delete table ip6 blixard 2>/dev/null || true
    fi
    nft delete table ip blixard_probe 2>/dev/null || true
    rm -rf /run/blixard/{network.json,ingress,secrets}
  '';
in
{
  config.systemd = lib.mkIf (cfg.enable && lib.elem "host" cfg.roles) {
    services = {
      blixard-drain.serviceConfig.ExecStopPost = "+${remove}";
      blixard-lease = isLeftRunning;
      blixardd = isLeftRunning;
    };
    slices = {
      blixard = isLeftRunning;
      blixardkeep = isLeftRunning;
    };
  };
}
