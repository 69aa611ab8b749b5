# The same guest with an interface of its own, on the host's bridge.
blixard: {
  imports = [ (import ./guest.nix blixard) ];
  blixard.vm = {
    network.mode = "cluster";
    interfaces = [
      {
        kind = "tap";
        id = "vm-web";
        mac = "02:00:00:00:00:01";
      }
    ];
    ports.private.auth.allowOtherInterfaces = true;
  };
}
