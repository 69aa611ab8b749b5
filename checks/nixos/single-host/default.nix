# Deploys a flake on one machine, and runs the everyday commands against it.
{ blixard, infra, ... }:
let
  web = {
    imports = [ blixard.vmProfiles.web ];
    blixard.profiles.web.address = "10.79.0.2";
    blixard.vm.interfaces = [
      {
        kind = "tap";
        id = "vm-web";
        mac = "02:00:00:00:00:02";
      }
    ];
    blixard.vm.stopTimeoutMs = "1m30s";
    blixard.vm.resources.overheadMib = "1.5GiB";
    blixard.vm.labels.app = "web";
    blixard.vm.identity.enable = true;
    blixard.vm.secrets = [ "db-password" ];
    blixard.vm.hostKey = true;
  };
  # A second VM for the commands that take several. No node matches its constraint, so it never boots.
  spare = {
    imports = [ blixard.vmProfiles.minimal ];
    blixard.vm.placement.constraints = [
      {
        label = "gpu";
        operator = "exists";
      }
    ];
  };
in
{
  nodes.machine = {
    imports = [
      ../host.nix
      blixard.nixosModules.blixard
    ];
    virtualisation.additionalPaths = infra.sources ++ infra.runners { inherit web spare; };
    environment.etc."infra/flake.nix".source = "${infra.flake ''
      {
        web = {
          imports = [ blixard.vmProfiles.web ];
          blixard.profiles.web.address = "10.79.0.2";
          blixard.vm.interfaces = [ { kind = "tap"; id = "vm-web"; mac = "02:00:00:00:00:02"; } ];
          blixard.vm.stopTimeoutMs = "1m30s";
          blixard.vm.resources.overheadMib = "1.5GiB";
          blixard.vm.labels.app = "web";
          blixard.vm.identity.enable = true;
          blixard.vm.secrets = [ "db-password" ];
          blixard.vm.hostKey = true;
        };
        spare = {
          imports = [ blixard.vmProfiles.minimal ];
          blixard.vm.placement.constraints = [ { label = "gpu"; operator = "exists"; } ];
        };
      }
    ''}/flake.nix";
  };
}
