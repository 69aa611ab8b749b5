# Renders settings as TOML. nixpkgs runs a program for this, which an evaluation cannot.
{ lib }:
let
  isTable = value: builtins.isAttrs value && !lib.isDerivation value;
  scalar = value: if builtins.isList value then list value else builtins.toJSON value;
  list = values: "[${lib.concatMapStringsSep ", " scalar values}]";
  isKey = name: builtins.match "[A-Za-z0-9_-]+" name != null;
  key = name: if isKey name then name else builtins.toJSON name;

  table =
    path: values:
    let
      scalars = lib.filterAttrs (_: value: !isTable value) values;
      tables = lib.filterAttrs (_: isTable) values;
      heading =
        lib.optionalString (path != [ ] && (scalars != { } || tables == { }))
          "[${lib.concatMapStringsSep "." key path}]\n";
      lines = lib.concatStrings (
        lib.mapAttrsToList (name: value: "${key name} = ${scalar value}\n") scalars
      );
    in
    heading + lines + lib.concatStrings (lib.mapAttrsToList (name: table (path ++ [ name ])) tables);
in
table [ ]
