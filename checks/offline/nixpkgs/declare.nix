# Short forms of `mkOption` for the lists of NixOS options.
{ lib }:
let
  inherit (lib) mkOption types;
in
rec {
  withDefault = type: default: mkOption { inherit type default; };
  optional = type: withDefault (types.nullOr type) null;
  list = type: withDefault (types.listOf type) [ ];

  flag = withDefault types.bool;
  bool = optional types.bool;
  int = optional types.int;
  string = optional types.str;
  strings = list types.str;
  lines = withDefault types.lines "";

  # A set with exactly these options.
  section = options: withDefault (types.submodule { inherit options; }) { };
  # Any number of such sets, under names that the user chooses.
  named = options: withDefault (types.attrsOf (types.submodule { inherit options; })) { };
  # A set whose keys NixOS does not check either.
  freeform = withDefault (types.attrsOf types.anything) { };
}
