# Keeps the interface names of a guest from microvm.nix whose hypervisor puts the identity disk before the interfaces.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.blixard.vm;

  # In ascending order, so that no rule matches the result of another.
  oneSlotBack =
    property: prefix:
    lib.concatMapStrings (slot: ''
      ENV{${property}}=="${prefix}${toString slot}", ENV{${property}}="${prefix}${toString (slot - 1)}"
    '') (lib.range 2 31);

  # udev proposes names in 75-net-description.rules and picks one in 80-net-setup-link.rules, so the guest's own link
  # files and naming policy still apply.
  rules = pkgs.writeTextDir "lib/udev/rules.d/76-blixard-interface-names.rules" ''
    SUBSYSTEM=="net", ACTION!="remove", DRIVERS=="virtio_net", GOTO="moved"
    GOTO="end"
    LABEL="moved"
    ${oneSlotBack "ID_NET_NAME_SLOT" "ens"}
    ${oneSlotBack "ID_NET_NAME_PATH" "enp0s"}
    LABEL="end"
  '';
in
{
  config = lib.mkIf (cfg.identity.enable && !cfg.drives.isSupported && cfg.adopted.interfaces != [ ]) {
    boot.initrd.services.udev.packages = [ rules ];
    services.udev.packages = [ rules ];
  };
}
