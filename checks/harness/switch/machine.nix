# A machine without Blixard.
{ lib, ... }:
{
  imports = [ ../container.nix ];
  networking.hostName = "alpha";
  networking.interfaces.eth1.ipv4.addresses = [
    {
      address = "10.77.0.1";
      prefixLength = 24;
    }
  ];
  # nix.nix sets `flake-registry`.
  nix.settings.extra-experimental-features = [ "flakes" ];
  system.build.installBootLoader = lib.mkForce "/run/current-system/sw/bin/true";
  system.stateVersion = lib.trivial.release;
}
