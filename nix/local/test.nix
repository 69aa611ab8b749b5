# `mkTest`: a NixOS test that deploys a flake's VMs to one machine.
{ nixpkgs, blixard }:
flake:
{
  testScript ? "",
  secrets ? { },
  only ? null,
  guestModules ? [ ],
  machineModules ? [ ],
}:
let
  inherit (nixpkgs) lib;

  local = import ./adapter.nix {
    emulates = true;
    account = null;
  };
  # Elsewhere this is only a warning. No check at run time could notice it.
  requiresStarts =
    { config, ... }:
    {
      assertions = map (message: {
        assertion = false;
        inherit message;
      }) config.blixard.vm.unstartedServices or [ ];
    };
  vms = import ../vms.nix { inherit lib; } flake {
    inherit only;
    adapter = local // {
      modules = local.modules ++ [ requiresStarts ] ++ guestModules;
    };
  };
  specs = lib.catAttrs "spec" (lib.attrValues vms);
  systems = lib.unique (lib.catAttrs "system" (lib.attrValues vms));
  pkgs =
    lib.throwIf (lib.length systems != 1)
      "mkTest: a test needs VMs of exactly one system, but the flake has ${builtins.toJSON systems}; select some with `only`"
      nixpkgs.legacyPackages.${lib.head systems};

  # The machine has no network, so it could not evaluate the user's flake with its inputs.
  built = pkgs.linkFarm "built-flake" {
    "flake.nix" = ./built-flake.nix;
    "vms.json" = pkgs.writeText "vms.json" (
      builtins.toJSON {
        inherit (pkgs) coreutils;
        vms = lib.mapAttrs (_: vm: { inherit (vm) runner spec system; }) vms;
      }
    );
  };

  absolute = key: list: lib.filter (lib.hasPrefix "/") (lib.concatMap (spec: lib.catAttrs key spec.${list} or [ ]) specs);
  shares = lib.filter (path: !lib.hasPrefix builtins.storeDir path) (absolute "source" "shares");
  images = lib.unique (map dirOf (absolute "image" "volumes"));

  inMebibytes = (import ../../modules/units.nix { inherit lib; }).toMebibytes "mkTest";
  memoryOf =
    spec:
    (inMebibytes spec.resources.memoryMib + spec.resources.overheadMib)
    * (spec.replicas or 1 + (if spec.update.strategy or null == "surge" then 1 else 0));

  machine = {
    imports = [ blixard.nixosModules.blixard ] ++ machineModules;
    services.blixard = {
      enable = true;
      ingress.enable = true;
      settings.storage.gc_below_mib = 0;
      settings.host = {
        # Volumes are sparse, and have the sizes of production.
        disk_mib = "64TiB";
        shared_directories = lib.genAttrs shares (_: { writable = true; });
        image_directories = images;
        # The guests rarely use all of their overhead.
        memory_overcommit_percent = 200;
      };
    };
    # A VM writes to a 9p share under its own account.
    systemd.tmpfiles.settings."10-test" =
      lib.genAttrs images (_: { d.mode = "0755"; }) // lib.genAttrs shares (_: { d.mode = "0777"; });
    environment = {
      etc.flake.source = built;
      etc.test-secrets.source = pkgs.linkFarm "test-secrets" (
        lib.mapAttrs (_: pkgs.writeText "test-secret") secrets
      );
      systemPackages = [ pkgs.curl ];
    };
    # NixOS tests panic on OOM by default. A unit that reaches its memory limit must be killed without a panic.
    boot.kernel.sysctl."vm.panic_on_oom" = 0;
    nix.settings = {
      experimental-features = [
        "nix-command"
        "flakes"
      ];
      substituters = lib.mkForce [ ];
    };
    virtualisation = {
      cores = lib.mkDefault 2;
      memorySize = lib.mkDefault (1024 + lib.foldl' (sum: spec: sum + memoryOf spec) 0 specs * 2 / 3);
      diskSize = lib.mkDefault 65536;
      writableStore = true;
    };
  };
in
pkgs.testers.runNixOSTest {
  name = "blixard-deployment";
  globalTimeout = 2 * 60 * 60;
  nodes = { inherit machine; };
  testScript = builtins.readFile ./test.py + "\n" + testScript;
}
