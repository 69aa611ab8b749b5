# An ordinary user runs the app `dev` on a machine without Blixard. The guest is a script, because a test has no network
# to build a changed NixOS.
{ blixard, ... }:
{
  nodes.machine =
    { lib, pkgs, ... }:
    let
      inherit (pkgs.stdenv.hostPlatform) system;
      vmsThatSay =
        text:
        pkgs.writeText "vms.json" (
          builtins.toJSON {
            inherit (pkgs) coreutils;
            vms.counter = {
              inherit system;
              runner = pkgs.writeShellScriptBin "microvm-run" ''
                PATH=${pkgs.coreutils}/bin
                echo >>/srv/data/boots
                echo "${text}, boot $(wc -l </srv/data/boots)"
                exec sleep infinity
              '';
              spec = {
                schema = 1;
                kvm = "unused";
                resources = {
                  vcpus = 1;
                  memoryMib = 32;
                };
                health.activeForMs = 500;
                shares = lib.singleton {
                  tag = "data";
                  source = "/srv/data";
                  protocol = "9p";
                };
              };
            };
          }
        );
      source = pkgs.linkFarm "flake" {
        "flake.nix" = ../../../nix/local/built-flake.nix;
        "vms.json" = vmsThatSay "first";
        "edited.json" = vmsThatSay "second";
      };
      apps = blixard.lib.deployApps {
        outPath = source;
        microvms = { };
      };
    in
    {
      users.users.alice = {
        isNormalUser = true;
        linger = true;
        uid = 1000;
      };
      environment.etc = {
        flake = { inherit source; };
        dev.source = apps.${system}.dev.program;
      };
      nix.settings = {
        experimental-features = [
          "nix-command"
          "flakes"
        ];
        substituters = lib.mkForce [ ];
      };
      virtualisation = {
        cores = 2;
        memorySize = 4096;
        diskSize = 4096;
        writableStore = true;
      };
    };
}
