# The guest's tmpfiles entries, from both of NixOS's options, as `{ type, path, user, argument }`.
{ config, lib }:
let
  fieldsOf =
    line:
    map (groups: lib.findFirst lib.isString "" groups) (
      lib.filter lib.isList (builtins.split "\"([^\"]*)\"|'([^']*)'|([^[:space:]\"']+)" line)
    );
  ofLine =
    line:
    let
      field = lib.elemAt (fieldsOf line ++ lib.replicate 7 "-");
    in
    {
      type = field 0;
      path = field 1;
      user = field 3;
      argument = field 6;
    };
  ofPath =
    path:
    lib.mapAttrsToList (
      name: entry: {
        inherit path;
        # The stand-in for nixpkgs has no defaults here.
        type = entry.type or name;
        user = entry.user or "-";
        argument = entry.argument or "";
      }
    );
in
map ofLine (lib.concatMap (lib.splitString "\n") config.systemd.tmpfiles.rules)
++ lib.flatten (map (lib.mapAttrsToList ofPath) (lib.attrValues config.systemd.tmpfiles.settings))
