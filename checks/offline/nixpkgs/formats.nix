# Stands in for `pkgs.formats`.
{ lib, pkgs }:
let
  value =
    let
      inherit (lib.types)
        attrsOf
        bool
        float
        int
        listOf
        oneOf
        path
        str
        ;
      any = oneOf [
        bool
        int
        float
        str
        path
        (attrsOf any)
        (listOf any)
      ];
    in
    any // { description = "TOML value"; };
in
{
  toml = _: {
    type = lib.types.attrsOf value;
    generate = name: settings: pkgs.writeText name (import ./to-toml.nix { inherit lib; } settings);
  };
}
