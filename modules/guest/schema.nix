# Generates options from the JSON schema of the spec, so that their names, types, limits, defaults and descriptions match
# the Rust types.
{ lib }:
let
  inherit (lib) mkOption types;
  units = import ../units.nix { inherit lib; };
  root = lib.importJSON ../../docs/reference/spec-v1.schema.json;
  definition = ref: root."$defs".${lib.removePrefix "#/$defs/" ref};

  # Resolves a `$ref`, and keeps the keys next to it.
  resolve =
    schema:
    if schema ? "$ref" then definition schema."$ref" // removeAttrs schema [ "$ref" ] else schema;

  isNull = schema: (schema.type or null) == "null";
  # A string enum is a choice of constants. A tagged union has a `kind` in each choice.
  isWord = schema: schema ? const;
  # A duration or a size is a choice between a number and a string with a unit.
  isQuantity =
    choices:
    lib.catAttrs "type" choices == [
      "integer"
      "string"
    ];

  typeOf =
    unresolved:
    let
      schema = resolve unresolved;
      choices = schema.oneOf or schema.anyOf or [ ];
      real = lib.filter (choice: !isNull choice) choices;
    in
    if schema ? enum then
      types.enum schema.enum
    else if choices != [ ] && lib.all isWord choices then
      types.enum (map (choice: choice.const) choices)
    else if lib.any isNull choices then
      types.nullOr (typeOf (builtins.head real))
    else if isQuantity choices then
      units.orString (lib.last choices).title (typeOf (builtins.head choices))
    else if choices != [ ] then
      types.oneOf (map tagged choices)
    else if lib.isList schema.type then
      types.nullOr (typeOf (schema // { type = builtins.head (lib.remove "null" schema.type); }))
    else
      plain.${schema.type} schema;

  # One variant of a tagged union, selected by `kind`.
  tagged =
    schema: types.addCheck (typeOf schema) (set: (set.kind or null) == schema.properties.kind.const);

  plain = {
    boolean = _: types.bool;
    integer =
      schema:
      if schema ? minimum && schema ? maximum then
        types.ints.between schema.minimum schema.maximum
      else if (schema.minimum or (-1)) >= 0 then
        types.addCheck types.ints.unsigned (number: number >= schema.minimum)
      else
        types.int;
    string =
      schema:
      let
        fits =
          text:
          lib.stringLength text >= schema.minLength or 0
          && (schema ? maxLength -> lib.stringLength text <= schema.maxLength);
      in
      if schema ? minLength || schema ? maxLength then
        types.addCheck (letters schema) fits
      else
        letters schema;
    array = schema: types.listOf (typeOf schema.items);
    object =
      schema:
      if schema ? properties then
        types.submodule { options = optionsOf schema; }
      else
        types.attrsOf (typeOf schema.additionalProperties);
  };

  # Strings that match the schema's pattern, of any length.
  letters =
    schema:
    if schema ? const then
      types.enum [ schema.const ]
    else if schema ? pattern then
      types.strMatching (lib.removePrefix "^" (lib.removeSuffix "$" schema.pattern))
    else
      types.str;

  isSection = schema: (schema.type or null) == "object" && schema ? properties;

  # A key that a spec omits while it is null or empty has no default in the schema.
  defaultOf =
    schema:
    if schema ? default then
      { inherit (schema) default; }
    else if (typeOf schema).name == "nullOr" then
      { default = null; }
    else if lib.isAttrs (schema.additionalProperties or null) then
      { default = { }; }
    else
      lib.optionalAttrs ((schema.type or null) == "array") { default = [ ]; };

  # The options of an object. A nested object that cannot be null becomes a group of options.
  optionsOf =
    schema:
    lib.mapAttrs (
      name: unresolved:
      let
        property = resolve unresolved;
        required = lib.elem name (schema.required or [ ]);
      in
      if isSection property then
        optionsOf property
      else
        mkOption (
          {
            type = typeOf unresolved;
            description = property.description or "";
          }
          // lib.optionalAttrs (!required) (defaultOf property)
        )
    ) schema.properties;
in
{
  inherit root;
  # The options of a whole spec, and those of the sets in one of its lists.
  options = optionsOf root;
  itemOptions = key: optionsOf (resolve root.properties.${key}.items);
  # The options of an object in `$defs`.
  sectionOptions = name: optionsOf root."$defs".${name};
}
