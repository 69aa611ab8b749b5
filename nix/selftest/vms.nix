# The guests of the self-test. Each entry of `vms` has a name, a host with its `system` and `kvm`, and the `targets` of a move.
blixard:
{ tenant, vms }:
let
  inherit (blixard.inputs.nixpkgs) lib;

  # All guests of one kind of host share their system, so it is built once.
  guest = {
    imports = [ blixard.vmProfiles.lean ];
    networking.hostName = "selftest";
    networking.firewall.allowedTCPPorts = [ 80 ];
    services.nginx = {
      enable = true;
      virtualHosts.default.root = "/srv/data";
    };
    system.stateVersion = lib.trivial.release;
    # The version of a path input would make the system differ from a prebuilt one.
    system.nixos.versionSuffix = lib.mkForce "";
    system.nixos.revision = lib.mkForce null;
    blixard.vm = {
      inherit tenant;
      labels.blixard-selftest = "true";
      volumesWithFixedOwners = [ "data" ];
      volumes = lib.singleton {
        name = "data";
        sizeMib = 64;
        mountPoint = "/srv/data";
      };
    };
  };

  emulation = {
    imports = (import ../local/adapter.nix { emulates = true; }).modules;
    blixard.vm = {
      health.deadlineMs = "30min";
      stopTimeoutMs = "3m";
      # QEMU keeps translated code.
      resources.overheadMib = 1280;
    };
  };

  among = values: [
    {
      label = "blixard/node";
      operator = "in";
      inherit values;
    }
  ];
  runnerOf =
    vm:
    blixard.lib.mkMicrovms { inherit (vm) system; } {
      ${vm.name} = {
        imports = [ guest ] ++ lib.optional (!vm.kvm) emulation;
        blixard.vm.placement = {
          constraints = among ([ vm.host ] ++ vm.targets);
          preferences = among [ vm.host ];
        };
      };
    };
in
lib.mergeAttrsList (map runnerOf vms)
