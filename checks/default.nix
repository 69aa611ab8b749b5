# `nix flake check`: static checks, and a NixOS VM test for each directory in `nixos/`.
{
  pkgs,
  self,
  system,
}:
let
  inherit (pkgs) lib;
  inherit (self.inputs) nixpkgs microvm;

  # `nix flake check` keeps every check in memory, and a check's attributes refer to its evaluated systems, about 2 GiB
  # for a NixOS test. Taking `drvPath` from a second instance lets Nix free those.
  withoutRetainedSystems = make: name: make name // { inherit (make name) drvPath; };

  directories = lib.attrNames (lib.filterAttrs (_: type: type == "directory") (builtins.readDir ./nixos));
  vmTest =
    name:
    pkgs.testers.runNixOSTest {
      imports = [ (./nixos + "/${name}") ];
      inherit name;
      # The default of one hour is too short for emulated machines.
      globalTimeout = 2 * 60 * 60;
      testScript = builtins.readFile (./nixos + "/${name}/test.py");
      _module.args = {
        blixard = self;
        infra = import ./infra.nix {
          inherit pkgs self system;
          inherit nixpkgs microvm;
        };
      };
    };

  # A check that needs only the source tree.
  ofSource =
    name: tools: script:
    pkgs.runCommand "blixard-${name}" { nativeBuildInputs = tools; } ''
      cd ${self}
      ${script}
      touch $out
    '';

  template =
    name:
    let
      outputs = import ./template.nix {
        inherit nixpkgs microvm;
        blixard = self;
      } name;
      machines = lib.mapAttrsToList (
        _: machine: machine.config.system.build.toplevel
      ) outputs.nixosConfigurations;
      derivations = machines ++ lib.attrValues (outputs.microvms or { });
      label = "blixard-template-${name}";
      app = outputs.apps.${system}.deploy;
      evaluated = map (one: builtins.unsafeDiscardStringContext one.drvPath) derivations;
    in
    # The check only evaluates. Its attribute `built` builds the machines, the VMs and the app.
    pkgs.writeText label (lib.concatLines (evaluated ++ [ app.type ]))
    // {
      built = pkgs.writeText "${label}-built" (toString (derivations ++ [ app.program ]));
    };

  # The options that the stand-in for nixpkgs declares, but that this nixpkgs lacks.
  missingOptions =
    let
      listed = lib.evalModules { modules = [ ./offline/nixpkgs/options.nix ]; };
      real = nixpkgs.lib.nixosSystem {
        inherit system;
        modules = [ (nixpkgs + "/nixos/modules/virtualisation/qemu-vm.nix") ];
      };
    in
    import ./missing-options.nix { inherit lib; } listed.options real.options;
in
{
  package = pkgs.callPackage ../nix/package.nix {
    source = self;
    withTests = true;
  };
  nixos-options =
    assert lib.assertMsg (missingOptions == [ ])
      "checks/offline/nixpkgs lists options that NixOS does not have: ${toString missingOptions}";
    pkgs.writeText "blixard-nixos-options" "";
  options-documentation = self.packages.${system}.docs;
  nix-format = ofSource "nix-format" [ pkgs.nixfmt ] "nixfmt --check $(find . -name '*.nix')";
  rust-format = ofSource "rust-format" [ pkgs.rustfmt ] "rustfmt --check $(find . -name '*.rs')";
  # Nix passes `self` to every flake, so the fixtures must accept it even if they do not use it.
  nix-dead-code = ofSource "nix-dead-code" [ pkgs.deadnix ] ''
    deadnix --fail flake.nix crates modules nix templates vm-profiles
    deadnix --fail --no-lambda-pattern-names checks
  '';
}
// lib.mapAttrs' (
  name: _: lib.nameValuePair "template-${name}" (withoutRetainedSystems template name)
) self.templates
// lib.genAttrs' directories (name: lib.nameValuePair "vm-${name}" (withoutRetainedSystems vmTest name))
