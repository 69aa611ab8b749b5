{
  description = "Stands in for nixpkgs where that cannot be fetched";

  # The scenario copies two directories next to this file: `lib/` of nixpkgs, and `boot/` with a kernel and a few
  # modules.
  outputs =
    { self }:
    let
      lib = (import ./lib).extend (
        final: _: {
          nixosSystem =
            {
              modules,
              system ? "x86_64-linux",
              specialArgs ? { },
              ...
            }:
            let
              evaluated = final.evalModules {
                class = "nixos";
                specialArgs = {
                  modulesPath = "${./.}/nixos/modules";
                }
                // specialArgs;
                modules = [
                  ./options.nix
                  ./guest.nix
                  ./services.nix
                  { _module.args.pkgs = final.mkDefault packages.${system}; }
                ]
                ++ modules;
              };
            in
            evaluated // { inherit (evaluated._module.args) pkgs; };
        }
      );
      packages = lib.genAttrs [
        "x86_64-linux"
        "aarch64-linux"
        "x86_64-darwin"
        "aarch64-darwin"
      ] (system: import ./packages.nix { inherit lib system; });
    in
    {
      inherit lib;
      legacyPackages = packages;
    };
}
