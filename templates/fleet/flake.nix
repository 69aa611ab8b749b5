{
  description = "Three machines and the microVMs on them";

  inputs = {
    # Put your machines' own branch here (`nixos-version`), or the switch upgrades all of them.
    nixpkgs.url = "github:nixos/nixpkgs/nixos-unstable";
    # Blixard is not published yet: clone it as root, and put the clone's path here, the same on each machine.
    blixard.url = "git+file:///path/to/blixard";
    # Saves a second nixpkgs where that branch has Rust 1.95 or newer, which nixos-25.11 has not:
    # blixard.inputs.nixpkgs.follows = "nixpkgs";
  };

  outputs =
    {
      self,
      nixpkgs,
      blixard,
    }:
    let
      inherit (nixpkgs) lib;
      machine =
        name: roles:
        lib.nixosSystem {
          system = "x86_64-linux";
          modules = [
            # The machine as it is. On each of them, once: `cp /etc/nixos/*.nix machines/NAME/`.
            (./machines + "/${name}/configuration.nix")
            blixard.nixosModules.blixard
            ./blixard.nix
            {
              # Whatever its own configuration says: the others look for it by this name.
              networking.hostName = lib.mkForce name;
              services.blixard.roles = roles;
              # The first one founds the cluster: `blixard cluster init`, then `blixard cluster token create` for each other.
              services.blixard.join.tokenFile = lib.mkIf (name != "alpha") "/var/lib/secrets/blixard-token";
            }
          ];
        };

      # MicroVMs are on the network of the machines: put its first three numbers here, and take addresses that its
      # router gives to nobody else.
      network = "192.168.1";
      tap = last: name: {
        kind = "tap";
        id = "vm-${name}";
        mac = "02:00:00:00:00:${toString last}";
      };
    in
    {
      microvms = blixard.lib.mkMicrovms { inherit nixpkgs; } {
        web = {
          imports = [ blixard.vmProfiles.web ];
          blixard.profiles.web.address = "${network}.52";
          blixard.vm.interfaces = [ (tap 52 "web") ];
          blixard.vm.labels.app = "web";
        };
        db = {
          imports = [ blixard.vmProfiles.database ];
          blixard.profiles.database.address = "${network}.53";
          blixard.vm.interfaces = [ (tap 53 "db") ];
          # The NixOS release at the first deployment. Do not change it later: it describes the data on the volume.
          system.stateVersion = "26.05";
        };
      };
      apps = blixard.lib.deployApps self;

      nixosConfigurations = lib.mapAttrs machine {
        alpha = [
          "server"
          "host"
          "builder"
        ];
        beta = [
          "server"
          "host"
        ];
        # A third vote, on the smallest of machines.
        gamma = [ "server" ];
      };
    };
}
