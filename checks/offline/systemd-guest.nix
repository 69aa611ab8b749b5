# Makes a guest of the nixpkgs stand-in boot real systemd instead of busybox, and run the `blixard-*` services that our
# guest module and profiles define. The initrd is still busybox, and runs the commands of the initrd's services. The
# runner is the one that microvm.nix generates.
{ config, lib, ... }:
let
  unitText = import ./unit-text.nix { inherit lib; };
  ours = lib.filterAttrs (name: _: lib.hasPrefix "blixard-" name) config.systemd.services;
  linkFile =
    name: link:
    lib.nameValuePair "/etc/systemd/network/${name}.link" (
      lib.generators.toINI { } {
        Match = link.matchConfig;
        Link = link.linkConfig;
      }
    );
  system = import ../fixtures/real-guest/system.nix {
    name = config.networking.hostName;
    initrdPaths = config.boot.initrd.systemd.storePaths;
    inherit (config.standin) initrdCommands;
    files = lib.mapAttrs' linkFile config.systemd.network.links;
    units = lib.mapAttrs' (name: service: lib.nameValuePair "${name}.service" (unitText service)) ours;
  };
in
{
  microvm.initrdPath = "${system.initrd}";
  microvm.qemu.extraArgs = system.qemuArgs;
  boot.kernelParams = system.kernelParams;
  # microvm.nix needs a store. This guest never mounts it: its own disk has the store paths of its units.
  microvm.shares = [
    {
      tag = "ro-store";
      source = "/nix/store";
      mountPoint = "/nix/.ro-store";
    }
  ];
}
