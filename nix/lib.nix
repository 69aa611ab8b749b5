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
    `modules` (added to every VM), `specialArgs` and `sharePackages`.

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
          inherit system specialArgs;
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
    `apps.<system>.deploy` for a flake with VMs: `apps = blixard.lib.deployApps self;`

    Arguments after `--` are passed on to `blixard deploy`: `nix run .#deploy -- --show-trace`. In the flake's own directory, the app deploys that directory, which keeps its
    source ID across changes. Elsewhere it deploys the flake's copy in the store, never a different flake in the current directory.

    With `--apply-policy`, the app runs `blixard cluster apply` for the flake instead, and deploys no VMs.
  */
  deployApps =
    flake:
    assert lib.assertMsg (flake ? microvms || flake ? blixard.microvmNix || flake ? blixard.cluster)
      "deployApps: the flake has neither the output `microvms` nor `blixard.microvmNix`, so there is nothing to deploy";
    lib.genAttrs clientSystems (system: {
      deploy = {
        type = "app";
        program = lib.getExe (
          nixpkgs.legacyPackages.${system}.writeShellApplication {
            name = "deploy";
            runtimeInputs = [ self.packages.${system}.default ];
            text = ''
              # Search the parent directories for flake.nix, as Nix does.
              dir=$PWD
              while [[ -n $dir && ! -f $dir/flake.nix ]]; do dir=''${dir%/*}; done
              if [[ ! -f $dir/flake.nix || $(<"$dir/flake.nix") != "$(<${flake}/flake.nix)" ]]; then
                export BLIXARD_FLAKE=path:${flake}
              fi
              others=()
              for argument; do
                if [[ $argument != --apply-policy ]]; then others+=("$argument"); fi
              done
              if ((''${#others[@]} < $#)); then
                exec blixard cluster apply "''${BLIXARD_FLAKE:-.}" "''${others[@]}"
              fi
              exec blixard deploy "$@"
            '';
          }
        );
        meta.description = "Deploy the VMs of this flake";
      };
    });
}
