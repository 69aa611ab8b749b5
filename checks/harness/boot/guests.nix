# Blixard's guests in `bench boot`.
{ nixpkgs, blixard, ... }:
let
  guest = publish: profiles: {
    imports = profiles ++ [
      ./nginx.nix
      ../../patient.nix
    ];
    blixard.vm = {
      memory = 512;
      autostart = false;
      ports.http = {
        port = 80;
        inherit publish;
      };
    };
  };
in
blixard.lib.mkMicrovms { inherit nixpkgs; } {
  default = guest 8080 [ ];
  lean = guest 8081 [ blixard.vmProfiles.lean ];
}
