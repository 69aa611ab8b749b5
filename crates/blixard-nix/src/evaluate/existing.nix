# Names up to three guests of a flake, as fragments of flake references. Those whose name contains `wanted` come first.
wanted: outputs:
let
  count = 3;
  # Finding out whether a configuration is a guest takes about a second.
  examinedMax = 8;

  take =
    limit: list:
    builtins.genList (builtins.elemAt list) (
      if builtins.length list < limit then builtins.length list else limit
    );
  candidates =
    output:
    map (name: { inherit output name; }) (
      builtins.filter (name: builtins.match "[A-Za-z0-9_-]{1,63}" name != null) (
        builtins.attrNames (outputs.${output} or { })
      )
    );
  all = candidates "microvms" ++ candidates "nixosConfigurations";
  same = builtins.partition ({ name, ... }: name == wanted) all;
  similar = builtins.partition (
    { name, ... }: builtins.replaceStrings [ wanted ] [ "" ] name != name
  ) same.wrong;

  isDeployable =
    machine: machine ? config.microvm.declaredRunner || (machine.config.microvm.vms or { }) != { };
  add =
    found:
    { output, name }:
    if builtins.length found >= count then
      found
    else if output == "microvms" then
      found ++ [ name ]
    else if (builtins.tryEval (isDeployable outputs.${output}.${name})).value then
      found ++ [ "${output}.${name}" ]
    else
      found;
in
builtins.foldl' add [ ] (take examinedMax (same.right ++ similar.right ++ similar.wrong))
