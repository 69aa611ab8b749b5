# The description of the private node that `blixard-dev` reads, and the programs that it runs.
{
  nixpkgs,
  blixard,
  system,
}:
let
  inherit (nixpkgs) lib;
  pkgs = nixpkgs.legacyPackages.${system};
  inherit
    (lib.nixosSystem {
      modules = [
        blixard.nixosModules.blixard
        ./node.nix
        { nixpkgs.pkgs = pkgs; }
      ];
    })
    config
    ;
  configuration = import ../../modules/blixard/configuration.nix {
    inherit lib pkgs;
    inherit (config.services.blixard) package settings;
  };
in
{
  node = pkgs.writeText "blixard-dev-node.json" (
    builtins.toJSON {
      system = config.system.build.toplevel;
      inherit (configuration) settings;
      adapter = builtins.readFile ./adapter.nix;
    }
  );
  # Nix, Git and the setuid programs newuidmap and newgidmap are the machine's.
  programs = [
    config.services.blixard.package
    config.systemd.package
    pkgs.bash
    pkgs.util-linux
    pkgs.coreutils
    pkgs.gnused
    pkgs.passt
  ];
}
