# Keeps a guest's interface names where devices that it did not ask for move its interfaces to later PCI slots: the automatic
# volume, and this module's devices in a guest from microvm.nix.
{
  config,
  lib,
  options,
  pkgs,
  ...
}:
let
  cfg = config.blixard.vm;
  disks = if cfg.identity.enable && !cfg.identity.comesLast then 1 else 0;
  renamesInterface = import ./renames-interface.nix {
    inherit (config) microvm;
    inherit options lib;
  };
  automaticDisks = if cfg.hasAutomaticVolume then 1 else 0;
  interfaceShift =
    (if cfg.adopted.interfaces != [ ] && !cfg.drives.isSupported then disks else 0)
    + (if renamesInterface then automaticDisks else 0);

  # QEMU puts a card that is passed through before the virtio devices, and cloud-hypervisor after them.
  cardShift =
    if config.microvm.devices == [ ] || cfg.hypervisor != "cloud-hypervisor" then
      0
    else if cfg.adopted.devices != [ ] then
      automaticDisks + disks + lib.length (lib.attrNames cfg.network.taps) + agentDevices
    else
      automaticDisks;
  agentDevices = if cfg.agent.addsVsock then 1 else 0;

  busybox = "${pkgs.busybox}/bin/busybox";
  # A name may have a suffix, as in ens5f0np0.
  script = pkgs.writeText "blixard-former-names" ''
    function restore(key, prefix) {
      if (!match(ENVIRON[key], "^" prefix "[0-9]+")) return
      slot = substr(ENVIRON[key], length(prefix) + 1, RLENGTH - length(prefix))
      printf "%s=%s%d%s\n", key, prefix, slot - shift, substr(ENVIRON[key], RLENGTH + 1)
    }
    BEGIN { restore("ID_NET_NAME_SLOT", "ens"); restore("ID_NET_NAME_PATH", "enp0s") }
  '';
  restore = shift: ''IMPORT{program}="${busybox} awk -v shift=${toString shift} -f ${script}"'';

  # udev proposes names in 75-net-description.rules and picks one in 80-net-setup-link.rules, so the guest's own link
  # files and naming policy still apply.
  rules = pkgs.writeTextDir "lib/udev/rules.d/76-blixard-interface-names.rules" ''
    SUBSYSTEM=="net", ACTION!="remove", DRIVERS=="virtio_net", ${restore interfaceShift}, GOTO="end"
    SUBSYSTEM=="net", ACTION!="remove", SUBSYSTEMS=="pci", ${restore cardShift}
    LABEL="end"
  '';
in
{
  config = lib.mkIf (interfaceShift + cardShift > 0) {
    boot.initrd.systemd.storePaths = [
      busybox
      "${script}"
    ];
    boot.initrd.services.udev.packages = [ rules ];
    services.udev.packages = [ rules ];
  };
}
