# Boots each profile in turn, and checks that it becomes healthy and that its service responds.
{
  blixard,
  infra,
  lib,
  pkgs,
  ...
}:
let
  # Tasks have run only on x86_64.
  withTasks = lib.optionalAttrs pkgs.stdenv.hostPlatform.isx86_64;
  settings = {
    minimal = "{ imports = [ blixard.vmProfiles.minimal ]; }";
    web = ''
      {
        imports = [ blixard.vmProfiles.web ];
        blixard.profiles.web.address = "10.79.0.2";
        blixard.vm.interfaces = [ { kind = "tap"; id = "vm-web"; mac = "02:00:00:00:00:02"; } ];
      }
    '';
    database = ''
      {
        imports = [ blixard.vmProfiles.database ];
        blixard.profiles.database = { address = "10.79.0.3"; sizeMib = 512; };
        blixard.vm.interfaces = [ { kind = "tap"; id = "vm-database"; mac = "02:00:00:00:00:03"; } ];
      }
    '';
    builder = "{ imports = [ blixard.vmProfiles.builder ]; blixard.profiles.builder = { sizeMib = 1024; authorizedKeys = [ \"ssh-ed25519 AAAA\" ]; }; }";
  }
  // withTasks {
    worker = "{ imports = [ blixard.vmProfiles.worker ]; blixard.profiles.worker.script = \"echo the work is done\"; }";
    nightly = ''
      {
        imports = [ blixard.vmProfiles.worker ];
        blixard.profiles.worker.script = "echo the $1 shift is done";
        blixard.vm = { arguments = [ "night" ]; timeoutMs = "1h"; };
        blixard.vm.schedule = { cron = "0 3 29 2 *"; timeZone = "Europe/Berlin"; };
      }
    '';
  };
  modules = {
    inherit (blixard.vmProfiles) minimal;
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
    };
    database = {
      imports = [ blixard.vmProfiles.database ];
      blixard.profiles.database = {
        address = "10.79.0.3";
        sizeMib = 512;
      };
      blixard.vm.interfaces = [
        {
          kind = "tap";
          id = "vm-database";
          mac = "02:00:00:00:00:03";
        }
      ];
    };
    builder = {
      imports = [ blixard.vmProfiles.builder ];
      blixard.profiles.builder = {
        sizeMib = 1024;
        authorizedKeys = [ "ssh-ed25519 AAAA" ];
      };
    };
  }
  // withTasks {
    worker = {
      imports = [ blixard.vmProfiles.worker ];
      blixard.profiles.worker.script = "echo the work is done";
    };
    nightly = {
      imports = [ blixard.vmProfiles.worker ];
      blixard.profiles.worker.script = "echo the $1 shift is done";
      blixard.vm.arguments = [ "night" ];
      blixard.vm.timeoutMs = "1h";
      blixard.vm.schedule = {
        cron = "0 3 29 2 *";
        timeZone = "Europe/Berlin";
      };
    };
  };
  flake = infra.flake "{ ${
    builtins.concatStringsSep " " (
      builtins.attrValues (builtins.mapAttrs (name: code: "${name} = ${code};") settings)
    )
  } }";
in
{
  nodes.machine = {
    imports = [
      ../host.nix
      blixard.nixosModules.blixard
    ];
    virtualisation.memorySize = 12288;
    virtualisation.additionalPaths = infra.sources ++ infra.runners modules;
    environment.etc."infra/flake.nix".source = "${flake}/flake.nix";
  };
}
