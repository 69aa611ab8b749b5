# `network.lans` and `network.ipv6`. A LAN's interface gets its name and its MAC address here, and its IP addresses from the
# guest's own network configuration.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.blixard.vm.network;
  names = lib.attrNames cfg.lans;
  internal =
    type: description:
    lib.mkOption {
      inherit type description;
      internal = true;
    };
  taps = lib.listToAttrs (lib.imap0 (index: name: lib.nameValuePair "lan-${name}" "02:62:6c:78:01:0${toString index}") names);
in
{
  options.blixard.vm.network = {
    inherit ((import ./schema.nix { inherit lib; }).sectionOptions "Network") lans ipv6;
    taps = internal (lib.types.attrsOf lib.types.str) "The MAC address that the runner gives each of Blixard's taps.";
    lanSetup = internal lib.types.str "The commands that set the MAC addresses on the LANs.";
  };

  config = {
    assertions = [
      {
        assertion = names != [ ] || cfg.ipv6 -> cfg.mode == "cluster";
        message = "blixard.vm.network: `lans` and `ipv6` need the cluster network; set blixard.vm.network.mode = \"cluster\".";
      }
      {
        assertion = lib.length names <= 8 && lib.all (name: builtins.match "[a-z0-9-]{1,11}" name != null) names;
        message = "blixard.vm.network.lans: a VM can be on 8 LANs, whose names have 1 to 11 lower-case letters, digits or `-`.";
      }
    ];
    blixard.vm.network = {
      inherit taps;
      lanSetup = lib.concatMapStrings (name: ''
        [ ! -e blixard.mac.${name} ] || ${lib.getExe' pkgs.iproute2 "ip"} link set lan-${name} address "$(<blixard.mac.${name})"
      '') names;
    };
    systemd.network.links = lib.mapAttrs' (
      name: mac:
      lib.nameValuePair "10-blixard-${name}" {
        matchConfig.PermanentMACAddress = mac;
        linkConfig.Name = name;
      }
    ) taps;
  };
}
