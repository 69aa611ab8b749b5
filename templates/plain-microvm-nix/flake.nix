{
  description = "Guests of microvm.nix as they are, deployed by Blixard";

  inputs = {
    nixpkgs.url = "github:nixos/nixpkgs/nixos-unstable";
    microvm.url = "github:microvm-nix/microvm.nix";
    microvm.inputs.nixpkgs.follows = "nixpkgs";
    # Remove this line if you use microvm.nix's overlay for graphics under cloud-hypervisor.
    microvm.inputs.spectrum.follows = "nixpkgs";
    # Blixard is not published yet: clone it as root, and put the clone's path here.
    blixard.url = "git+file:///path/to/blixard";
    # Saves a second nixpkgs where that branch has Rust 1.95 or newer, which nixos-25.11 has not:
    # blixard.inputs.nixpkgs.follows = "nixpkgs";
    blixard.inputs.microvm.follows = "microvm";
  };

  outputs =
    {
      self,
      nixpkgs,
      microvm,
      blixard,
    }:
    {
      nixosConfigurations.web = nixpkgs.lib.nixosSystem {
        system = "x86_64-linux";
        modules = [
          microvm.nixosModules.microvm
          ./web.nix
        ];
      };

      # Which of the configurations are deployed; nothing else in this flake knows of Blixard.
      blixard.microvmNix = [ "web" ];
      apps = blixard.lib.deployApps self;
    };
}
