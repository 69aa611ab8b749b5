# The host and the flake of `bench boot`. The host runs both Blixard and microvm.nix's own host module.
{ blixard, ... }@inputs:
let
  mac = "02:00:00:00:00:01";
  plain = {
    imports = [ ./nginx.nix ];
    microvm.mem = 512;
    microvm.interfaces = [
      {
        type = "tap";
        id = "vm-plain";
        inherit mac;
      }
    ];
    systemd.network.networks."10-lan" = {
      matchConfig.MACAddress = mac;
      address = [ "10.83.0.2/24" ];
    };
  };
  host = {
    microvm.vms.plain = {
      config = plain;
      autostart = false;
    };
    hardware.ksm.enable = false;
  };
in
import ./guests.nix inputs
// import ../host-with-flake.nix inputs {
  microvms = ''import (blixard + "/checks/harness/boot/guests.nix") inputs'';
  modules = [
    blixard.inputs.microvm.nixosModules.host
    host
  ];
}
