# Describes each option's type, limits and default in JSON Schema terms, so that it can be compared with a schema.
{ lib }:
let
  describe =
    type:
    let
      # An integer type does not expose its minimum, so probe its `check` function.
      integer = {
        type = "integer";
      }
      // lib.optionalAttrs (!type.check (-1)) {
        minimum = lib.findFirst type.check null (lib.range 0 1024);
      };
      bounds = builtins.match "integer between ([0-9]+) and ([0-9]+).*" type.description;
      named = {
        bool.type = "boolean";
        str.type = "string";
        path.type = "string";
        package.type = "package";
        int = integer;
        unsignedInt = integer;
        positiveInt = integer;
        anything.type = "anything";
        raw.type = "anything";
        enum = {
          type = "string";
          enum = type.functor.payload.values;
        };
        listOf = {
          type = "array";
          items = describe type.nestedTypes.elemType;
        };
        attrsOf = {
          type = "object";
          values = describe type.nestedTypes.elemType;
        };
        nullOr = describe type.nestedTypes.elemType // {
          nullable = true;
        };
        either = {
          type = "either";
          choices = choices type;
        };
        submodule = section (type.getSubOptions [ ]);
      };
    in
    if bounds != null then
      {
        type = "integer";
        minimum = lib.toInt (builtins.head bounds);
        maximum = lib.toInt (lib.last bounds);
      }
    else if lib.hasPrefix "strMatching" type.name then
      {
        type = "string";
        pattern = lib.removeSuffix "\"" (lib.removePrefix "strMatching \"" type.name);
      }
    else
      named.${type.name} or (throw "describe.nix: an option has the type ${type.name}");

  choices =
    type:
    if type.name == "either" then
      choices type.nestedTypes.left ++ choices type.nestedTypes.right
    else
      [ (describe type) ];

  section = options: {
    type = "object";
    properties = lib.mapAttrs (_: option) (removeAttrs options [ "_module" ]);
  };

  option =
    value:
    if lib.isOption value then
      describe value.type
      // lib.optionalAttrs (value ? default) { inherit (value) default; }
      // lib.optionalAttrs (value.readOnly or false) { readOnly = true; }
    else
      section value;
in
section
