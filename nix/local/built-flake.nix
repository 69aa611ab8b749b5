# The flake.nix that `mkTest` deploys. vms.json names runners that are in the machine's store. The daemon accepts only
# the output of a derivation, so each is copied by one.
{
  outputs =
    _:
    let
      inherit (builtins.fromJSON (builtins.readFile ./vms.json)) coreutils vms;
      present = path: builtins.appendContext path { ${path}.path = true; };
      copy =
        name: vm:
        derivation {
          name = "microvm-${name}";
          inherit (vm) system;
          # Nix kills a builder that closes its output before it exits, as `cp` does. So the shell must outlive it.
          builder = "/bin/sh";
          args = [
            "-ec"
            "${present coreutils}/bin/cp --recursive ${present vm.runner} $out; exit 0"
          ];
        };
    in
    {
      microvms = builtins.mapAttrs (name: vm: copy name vm // { blixard = vm.spec; }) vms;
    };
}
