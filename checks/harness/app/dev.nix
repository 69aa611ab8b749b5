# The machine of the scenarios `dev` and `dev_isolation`. Its user builds the flake; the other members provide the inputs.
{ nixpkgs, blixard, ... }@inputs:
let
  inherit (nixpkgs) lib;
  system = "x86_64-linux";
  pkgs = nixpkgs.legacyPackages.${system};
  template = import ../../template.nix { inherit (inputs) nixpkgs microvm blixard; } "app";
  runners =
    only: sandbox:
    lib.mapAttrs (_: vm: vm.runner) (
      import ../../../nix/vms.nix { inherit lib; } template {
        inherit only;
        adapter = import ../../../nix/local/adapter.nix {
          inherit sandbox;
          emulates = true;
        };
      }
    );

  laptop = {
    networking.hostName = "laptop";
    networking.interfaces.eth1.ipv4.addresses = lib.singleton {
      address = "10.77.0.1";
      prefixLength = 24;
    };
    networking.defaultGateway = "10.77.0.254";
    users.users = {
      alice = {
        isNormalUser = true;
        linger = true;
        extraGroups = [
          "blixard"
          "kvm"
        ];
      };
      bob = {
        isNormalUser = true;
        autoSubUidGidRange = false;
      };
    };
    environment.systemPackages = [
      pkgs.gitMinimal
      pkgs.jq
    ];
    environment.etc = {
      flake-inputs.text = import ../flake-inputs.nix inputs;
      blixard-flake.text = "path:${blixard}";
    };
    services.blixard.settings.host.shared_directories."/srv/data".writable = true;
    system.stateVersion = lib.trivial.release;
  };
in
runners null null
// {
  sandbox = (runners [ "web" ] "/mnt/work").web;
  # The guest of `bench dev` needs further packages, and on the installed node another QEMU.
  bench = (template.microvms.web.extendModules { modules = [ ./bench.nix ]; }).config.blixard.vm.runner;
  apps = pkgs.writeText "apps" (toString (lib.catAttrs "program" (lib.attrValues template.apps.${system})));
  script = pkgs.writeShellScriptBin "microvm-run" "";
  laptop =
    (lib.nixosSystem {
      inherit system;
      modules = [
        blixard.nixosModules.blixard
        ../../../templates/default/blixard.nix
        ../container.nix
        laptop
      ];
    }).config.system.build.containerInit;
}
