# The flake's packages for one system. On macOS, there are only the client and the manual.
{
  pkgs,
  self,
  isNodeSystem,
}:
let
  blixard = pkgs.callPackage ./package.nix { source = self; };
  blixard-client = pkgs.callPackage ./package.nix {
    source = self;
    clientOnly = true;
  };
in
{
  inherit blixard-client;
  manual = pkgs.callPackage ./manual.nix { source = self; };
  default = if isNodeSystem then blixard else blixard-client;
}
// pkgs.lib.optionalAttrs isNodeSystem {
  inherit blixard;
  # Reuses the same derivation. `lib.addMetaAttrs` would create another, and compile everything again.
  blixardd = pkgs.lib.recursiveUpdate blixard { meta.mainProgram = "blixardd"; };
  docs = pkgs.callPackage ./docs.nix { inherit self; };
}
