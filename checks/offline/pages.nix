# The manual pages that are generated from the modules' options.
inputs:
let
  inherit (import ./machines.nix inputs) lib node guest;

  shown =
    value:
    if value._type or "" == "literalExpression" then
      value.text
    else if value._type or "" == "literalMD" then
      lib.replaceStrings [ "`" ] [ "" ] value.text
    else
      builtins.toJSON value;
  line = title: value: lib.optionalString (value != null) "- ${title}: ${value}\n";
  code =
    text:
    "`${
      lib.concatStringsSep " " (
        lib.filter (word: word != "") (lib.splitString " " (lib.replaceStrings [ "\n" ] [ " " ] text))
      )
    }`";

  # Markdown would read parts of a type's pattern as a link.
  escape = lib.replaceStrings [ "[" ] [ "\\[" ];

  entry = option: ''
    ## `${option.name}`

    ${lib.trim (option.description.text or (toString option.description))}

    ${line "type" (escape option.type)}${
      line "default" (if option ? default then code (shown option.default) else null)
    }${line "example" (if option ? example then code (shown option.example) else null)}'';

  page =
    title: options:
    let
      visible = lib.filter (option: option.visible && !option.internal) (
        lib.optionAttrSetToDocList options
      );
    in
    "# ${title}\n\n<!-- Made of the modules by `cargo xtask nix --update`. -->\n\n"
    + lib.concatMapStringsSep "\n" entry visible;
  profiles = guest (lib.attrValues inputs.blixard.vmProfiles);
  cluster = lib.evalModules { modules = [ (inputs.blixard + "/modules/cluster/options.nix") ]; };
in
lib.mapAttrs (_: builtins.unsafeDiscardStringContext) {
  "options-host.md" = page "Options of a node" (node { }).options.services.blixard;
  "options-guest.md" = page "Options of a microVM" (guest [ ]).options.blixard.vm;
  "options-profiles.md" = page "Options of the profiles" profiles.options.blixard.profiles;
  "options-cluster.md" = page "Options of the cluster policy" cluster.options.blixard.cluster;
}
