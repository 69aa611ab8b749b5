# The derivation names of everything that must evaluate: every template, and every profile for every hypervisor.
inputs:
let
  inherit (import ./machines.nix inputs) lib guest;
  inherit (inputs) blixard nixpkgs microvm;

  outputsOf = import (blixard + "/checks/template.nix") { inherit nixpkgs microvm blixard; };
  template =
    name:
    let
      outputs = outputsOf name;
      toplevel = machine: machine.config.system.build.toplevel.drvPath;
    in
    {
      microvms = lib.mapAttrs (_: vm: vm.drvPath) (outputs.microvms or { });
      machines = lib.mapAttrs (_: toplevel) outputs.nixosConfigurations;
      app = outputs.apps.x86_64-linux.deploy.program;
    };

  # Restores the defaults that apply with real nixpkgs, which the stand-in turns off.
  real = {
    microvm.optimize.enable = true;
    microvm.storeOnDisk = true;
  };
  profiles = {
    minimal = { };
    web = { };
    database = { };
    worker.blixard.profiles.worker.script = "true";
    builder.blixard.profiles.builder.authorizedKeys = [ "ssh-ed25519 AAAA" ];
  };
  hypervisors = (guest [ ]).options.blixard.vm.hypervisor.type.functor.payload.values;
  profile =
    name: settings: hypervisor:
    let
      machine = guest [
        blixard.vmProfiles.${name}
        settings
        real
        { blixard.vm.hypervisor = hypervisor; }
      ];
    in
    [
      machine.config.blixard.vm.runner.drvPath
      machine.config.system.build.toplevel.drvPath
      (toString machine.config.boot.initrd.systemd.enable)
    ];

  # Asserts that a manual page contains the text that is evaluated here.
  says =
    page: words:
    let
      text = builtins.readFile (blixard + "/${page}");
      said = builtins.replaceStrings [ words ] [ "" ] text != text;
    in
    lib.assertMsg said "${page} does not contain: ${words}";
  pkgs = nixpkgs.legacyPackages.x86_64-linux;
  beta = (outputsOf "fleet").nixosConfigurations.beta.config.services.blixard;
in
{
  any-configuration =
    assert says "README.md" (
      lib.concatStringsSep "\n      " [
        "site = {"
        "services.nginx.enable = true;"
        "blixard.vm.memory = 512;"
        "blixard.vm.ports.http = { port = 80; publish = 8080; };\n    };"
      ]
    );
    (guest [
      {
        services.nginx.enable = true;
        blixard.vm.memory = 512;
        blixard.vm.ports.http = {
          port = 80;
          publish = 8080;
        };
      }
    ]).config.blixard.vm.runner.drvPath;
  # The template reads the token from the path that the manual names.
  token = says "docs/manual/cluster.md" beta.join.tokenFile;
  overlay = (blixard.overlays.default pkgs pkgs).blixard.drvPath;
  templates = lib.mapAttrs (name: _: template name) blixard.templates;
  profiles = lib.mapAttrs (name: settings: lib.genAttrs hypervisors (profile name settings)) profiles;
  profiles-on-a-bridge = lib.genAttrs [ "web" "database" ] (
    name:
    lib.genAttrs hypervisors (
      profile name {
        blixard.profiles.${name}.address = "10.0.0.2";
        blixard.vm.interfaces = [
          {
            kind = "tap";
            id = "vm-${name}";
            mac = "02:00:00:00:00:02";
          }
        ];
      }
    )
  );
  # A machine may import the module both directly and through a shared module.
  imported-twice =
    (lib.nixosSystem {
      modules = [
        blixard.nixosModules.blixard
        blixard.nixosModules.default
        { services.blixard.enable = true; }
      ];
    }).config.services.blixard.package.drvPath;
  disabled =
    (lib.nixosSystem {
      modules = [
        blixard.nixosModules.blixard
        {
          fileSystems."/" = { };
          boot.loader.grub.enable = false;
        }
      ];
    }).config.system.build.toplevel.drvPath;
}
