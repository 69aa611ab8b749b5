# The options that only the machines of NixOS tests have. `../../../options.nix` lists all others.
{ lib, ... }:
let
  inherit (import ../../../declare.nix { inherit lib; }) bool int list;
in
{
  options.virtualisation = {
    additionalPaths = list lib.types.path;
    cores = int;
    diskSize = int;
    memorySize = int;
    writableStore = bool;
    writableStoreUseTmpfs = bool;
  };
}
