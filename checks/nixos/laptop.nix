# A machine with only the client, and the sources that it needs to lock a test's flake.
{ blixard, infra }:
{ lib, pkgs, ... }:
{
  environment.systemPackages = [ blixard.packages.${pkgs.stdenv.hostPlatform.system}.blixard-client ];
  nix.settings = {
    experimental-features = [
      "nix-command"
      "flakes"
    ];
    substituters = lib.mkForce [ ];
    flake-registry = "";
  };
  virtualisation = {
    additionalPaths = infra.sources;
    diskSize = 4096;
    memorySize = 2048;
    writableStore = true;
  };
}
