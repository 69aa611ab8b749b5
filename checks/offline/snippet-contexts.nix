# The settings that a page's code blocks assume, by page and kind, and the variables in their `scope`.
{
  nixpkgs,
  microvm,
  blixard,
  ...
}:
let
  inherit (nixpkgs) lib;
  plain.system.stateVersion = "26.05";
in
{
  "docs/manual/applications.md".guest.imports = [
    # The page gives this line for that release.
    (lib.optionalAttrs (lib.trivial.release == "26.05") {
      services.nextcloud.config = { adminuser = null; adminpassFile = null; };
    })
  ];
  # The certificate for the proxy.
  "docs/manual/dashboard.md".host.security.acme.acceptTerms = true;
  # With dhcpcd, NixOS warns about the bridge.
  "docs/manual/install.md".host.networking.useDHCP = false;
  # The page says that these blocks are in flake.nix.
  "docs/manual/monitoring.md".scope = { inherit blixard; };
  "docs/manual/plain-microvm-nix.md".outputs.nixosConfigurations = {
    web = lib.nixosSystem {
      system = "x86_64-linux";
      modules = [
        microvm.nixosModules.microvm
        plain
      ];
    };
    server = lib.nixosSystem {
      system = "x86_64-linux";
      modules = [
        microvm.nixosModules.host
        (blixard + "/checks/installed.nix")
        { microvm.vms.wiki.config = plain; }
      ];
    };
  };
  "docs/manual/profiles.md".scope.runner =
    nixpkgs.legacyPackages.x86_64-linux.writeShellScriptBin "microvm-run" "";
  # The option of sops-nix, which is not an input.
  "docs/manual/secrets.md".guest.options.sops.age.sshKeyPaths = lib.mkOption {
    type = lib.types.listOf lib.types.path;
  };
  "docs/manual/shares.md".guest = plain;
  "docs/manual/testing.md".outputs.microvms = blixard.lib.mkMicrovms { } { web = blixard.vmProfiles.web; };
}
