# Functions for users' flakes.
{
  nixpkgs,
  self,
  clientSystems,
}:
let
  inherit (nixpkgs) lib;
  nixpkgs' = nixpkgs;
in
{
  /**
    Turns a set of NixOS modules into the value of a flake's output `microvms`.

    `mkMicrovms { } { web = { imports = [ blixard.vmProfiles.web ]; }; }`

    The first argument accepts `nixpkgs` (default: Blixard's), `system` (default: "x86_64-linux"),
    `modules` (added to every VM), `specialArgs` and `sharePackages`. Every module can take the argument `blixard`.

    With `sharePackages = true`, the VMs that set no `nixpkgs.*` option of their own use one package set. Such options
    in `modules` must then be the same for every VM.
  */
  mkMicrovms =
    {
      nixpkgs ? nixpkgs',
      system ? "x86_64-linux",
      modules ? [ ],
      specialArgs ? { },
      sharePackages ? false,
    }:
    let
      locate = location: map (lib.setDefaultModuleLocation location);
      machine =
        name: ownModules:
        nixpkgs.lib.nixosSystem {
          inherit system;
          specialArgs = { blixard = self; } // specialArgs;
          # By default, errors locate inline modules in the flake.nix of nixpkgs. These wrappers replace the default
          # ones, because another level of imports would reorder list options, such as a guest's disks.
          modulesLocation = null;
          modules =
            locate "mkMicrovms" [
              self.nixosModules.guest
              {
                networking.hostName = lib.mkDefault name;
                _module.args.blixardVmName = name;
              }
            ]
            ++ locate "microvms.${name}" ownModules
            ++ locate "the modules of mkMicrovms" modules;
        };
      # `modules` may set options that only the VMs' own modules declare.
      template = machine "template" [ { _module.check = false; } ];
      sharing = lib.optional sharePackages (import ./share-packages.nix template);
    in
    lib.mapAttrs (name: module: (machine name ([ module ] ++ sharing)).config.blixard.vm.runner);

  /**
    Checks the value of a flake's output `blixard.cluster`, and fills in its defaults.

    `blixard.cluster = mkCluster { tenants.shop.quota.vms = 20; users.ci.roles.shop = "deployer"; };`

    Combine several definitions with `lib.mkMerge`. The options are in docs/reference/options-cluster.md.
  */
  mkCluster = import ../modules/cluster { inherit lib; };

  /**
    Files for Prometheus and Grafana: `services.prometheus.ruleFiles = [ blixard.lib.monitoring.alertRules ];`
  */
  monitoring = {
    alertRules = ../modules/monitoring/alerts.yml;
    grafanaDashboard = ../modules/monitoring/grafana-dashboard.json;
  };

  /**
    `apps.<system>.deploy` and, on Linux, `apps.<system>.dev` for a flake with VMs: `apps = blixard.lib.deployApps self;`

    Arguments after `--` are passed on to `blixard deploy`: `nix run .#deploy -- --show-trace`. In the flake's own directory, the app deploys that directory, which keeps its
    source ID across changes. Elsewhere it deploys the flake's copy in the store, never a different flake in the current directory.

    With `--apply-policy`, the app runs `blixard cluster apply` for the flake instead, and deploys no VMs.
  */
  deployApps =
    flake:
    assert lib.assertMsg (flake ? microvms || flake ? blixard.microvmNix || flake ? blixard.cluster)
      "deployApps: the flake has neither the output `microvms` nor `blixard.microvmNix`, so there is nothing to deploy";
    lib.genAttrs clientSystems (
      system:
      import ./apps.nix {
        inherit nixpkgs flake system;
        blixard = self;
      }
    );

  /**
    Makes `nix flake check` build the flake's VMs and check its policy: `checks = blixard.lib.deployChecks self;`

    Each VM is `checks.<system>.vm-<name>`, and `blixard.cluster` is `checks.<system>.policy`.
  */
  deployChecks =
    flake:
    let
      vms = import ./vms.nix { inherit lib; } flake { };
      check =
        system: name: value:
        nixpkgs.legacyPackages.${system}.writeText name (builtins.toJSON value);
    in
    lib.genAttrs (lib.filter (lib.hasSuffix "-linux") clientSystems) (
      system:
      lib.mapAttrs' (
        name: vm: lib.nameValuePair "vm-${name}" (check system "vm-${name}.json" { inherit (vm) runner spec; })
      ) (lib.filterAttrs (_: vm: vm.system == system) vms)
      // lib.optionalAttrs (flake ? blixard.cluster) {
        policy = check system "policy.json" (self.lib.mkCluster flake.blixard.cluster);
      }
    );

  /**
    A NixOS test that deploys the flake's VMs to one machine, restarts each, and then runs `testScript`.

    `checks.x86_64-linux.default = mkTest self { testScript = ''machine.succeed("curl --fail localhost:8080")''; };`

    It also accepts `secrets`, `only`, `guestModules` and `machineModules`. See docs/manual/testing.md.
  */
  mkTest = import ./local/test.nix {
    inherit nixpkgs;
    blixard = self;
  };
}
