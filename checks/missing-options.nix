# The names of the options in `listed` that `real` lacks. Both are `options` of evaluated modules.
{ lib }:
let
  children =
    node: if lib.isOption node then node.type.getSubOptions [ ] else node;
  # NixOS declares no keys below this option, or accepts undeclared ones.
  takesAnyKey =
    node: lib.isOption node && (children node == { } || children node ? _freeformOptions);

  missing =
    path: listed: real:
    lib.concatLists (
      lib.mapAttrsToList (
        name: option:
        if children real ? ${name} then
          missing (path ++ [ name ]) option (children real).${name}
        else
          lib.optional (!takesAnyKey real) (lib.showOption (path ++ [ name ]))
      ) (removeAttrs (children listed) [ "_module" ])
    );
in
missing [ ]
