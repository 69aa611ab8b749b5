# The flake of the emulated machine. default.nix adds the two files.
{
  outputs =
    _:
    let
      read = file: builtins.unsafeDiscardStringContext (builtins.readFile file);
      inStore = path: builtins.appendContext path { ${path}.path = true; };
      copy =
        name:
        { path, blixard }:
        derivation {
          name = "microvm-${name}";
          system = "x86_64-linux";
          builder = "/bin/sh";
          # cp closes its output before it exits, and Nix kills a builder that does so.
          args = [
            "-c"
            "${inStore (read ./coreutils)}/bin/cp -a ${inStore path} $out; exit"
          ];
        }
        // {
          inherit blixard;
        };
    in
    {
      microvms = builtins.mapAttrs copy (builtins.fromJSON (read ./vms.json));
    };
}
