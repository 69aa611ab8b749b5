# The scenario `nixos_machine`: a host that runs QEMU, the NixOS machine that it emulates, and that machine's flake.
{
  nixpkgs,
  microvm,
  blixard,
  ...
}:
let
  inherit (nixpkgs) lib;
  system = "x86_64-linux";
  pkgs = nixpkgs.legacyPackages.${system};
  systemOf = modules: (lib.nixosSystem { inherit system modules; }).config;

  guests = blixard.lib.mkMicrovms { inherit nixpkgs; } {
    web.imports = [
      blixard.vmProfiles.lean
      ./guest.nix
    ];
  };
  # A task that needs no guest.
  tick = pkgs.writeShellScriptBin "microvm-run" "echo tick" // {
    blixard = {
      schema = 1;
      kind = "task";
      resources = {
        vcpus = 1;
        memoryMib = 16;
      };
      schedule.cron = "* * * * *";
    };
  };
  vms = pkgs.writeText "vms.json" (
    builtins.toJSON (lib.mapAttrs (_: runner: { inherit (runner) blixard; path = runner.outPath; }) (guests // { inherit tick; }))
  );
  # An emulated machine needs minutes to evaluate nixpkgs, so its flake copies the finished runners.
  flake = pkgs.runCommand "flake" { } ''
    mkdir $out
    cp ${./copies.nix} $out/flake.nix
    cp ${vms} $out/vms.json
    echo -n ${pkgs.coreutils} >$out/coreutils
  '';

  machine = systemOf [
    microvm.nixosModules.microvm
    blixard.nixosModules.blixard
    ../../../templates/default/blixard.nix
    ./machine.nix
    { environment.etc.flake.source = flake; }
  ];
  emulator = systemOf [
    ../switch/machine.nix
    {
      environment.systemPackages = [
        machine.microvm.declaredRunner
        pkgs.socat
      ];
    }
  ];
in
{
  host = emulator.system.build.containerInit;
}
