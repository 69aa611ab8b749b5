# A guest of microvm.nix with a user-mode interface, beside the cluster network.
blixard: {
  imports = [ blixard.vmProfiles.lean ];
  blixard.vm.network.mode = "cluster";
  blixard.vm.network.allowTo = [ "10.82.0.0/24" ];
  blixard.vm.stopTimeoutMs = "3m";
  microvm.interfaces = [
    {
      type = "user";
      id = "out";
      mac = "02:00:00:00:07:01";
    }
  ];
  systemd.network.networks."20-out" = {
    matchConfig.MACAddress = "02:00:00:00:07:01";
    networkConfig.DHCP = "ipv4";
  };
}
