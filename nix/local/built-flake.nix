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
          builder = "${present coreutils}/bin/cp";
          args = [
            "--recursive"
            (present vm.runner)
            (builtins.placeholder "out")
          ];
        };
    in
    {
      microvms = builtins.mapAttrs (name: vm: copy name vm // { blixard = vm.spec; }) vms;
    };
}
