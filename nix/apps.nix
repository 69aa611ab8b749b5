# The apps `deploy` and `dev` of a user's flake, for one system.
{
  nixpkgs,
  blixard,
  flake,
  system,
}:
let
  inherit (nixpkgs) lib;
  app = description: script: {
    type = "app";
    program = lib.getExe (nixpkgs.legacyPackages.${system}.writeShellApplication script);
    meta = { inherit description; };
  };
  # A flake in a subdirectory may read the files above it.
  tree = "${flake.sourceInfo or flake}";
  subdirectory = builtins.substring (builtins.stringLength tree + 1) (-1) "${flake}";
  inStore = "path:${tree}" + (if subdirectory == "" then "" else "?dir=${lib.escapeURL subdirectory}");
  # Sets `dir` to a reference to this flake's directory, or to nothing if the app was started elsewhere.
  findFlake = ''
    dir=$(blixard find-flake "${flake}")
    if [[ $dir != . ]]; then export BLIXARD_FLAKE=''${dir:-'${inStore}'}; fi
  '';
  dev = import ./local/dev.nix { inherit nixpkgs blixard system; };

  # The templates and `mkMicrovms` default to x86-64, so only other systems pay for evaluating the VMs here.
  # The node reports a VM that does not evaluate.
  systemOf = vm: (builtins.tryEval vm.system or false).value;
  vmSystems = map systemOf (lib.attrValues flake.microvms or { });
  lacksLocalVms =
    system != "x86_64-linux"
    && !flake ? blixard.microvmNix
    && vmSystems != [ ]
    && lib.all (other: other != false && other != system) vmSystems;
  # Unlike the real app, this needs no compilation.
  refusal = {
    name = "dev";
    text = ''
      echo 'error: this machine is ${system}, but the VMs of this flake are ${lib.head vmSystems}' >&2
      echo 'hint: pass system = "${system}" to mkMicrovms; the template app sets it in flake.nix' >&2
      exit 1
    '';
  };
  privateNode = {
    name = "dev";
    runtimeInputs = dev.programs;
    text = ''
      ${findFlake}
      while [[ -n $dir && ! -f $dir/flake.nix ]]; do dir+=/..; done
      BLIXARD_DEV_FLAKE=$(realpath "''${dir:-${flake}}")
      export BLIXARD_DEV_FLAKE BLIXARD_DEV_NODE=${dev.node}
      exec blixard-dev "$@"
    '';
  };
in
{
  deploy = app "Deploy the VMs of this flake" {
    name = "deploy";
    runtimeInputs = [ blixard.packages.${system}.default ];
    text = ''
      ${findFlake}
      others=()
      for argument; do
        if [[ $argument != --apply-policy ]]; then others+=("$argument"); fi
      done
      if ((''${#others[@]} < $#)); then
        exec blixard cluster apply "''${BLIXARD_FLAKE:-.}" "''${others[@]}"
      fi
      exec blixard deploy "$@"
    '';
  };
}
// lib.optionalAttrs (lib.hasSuffix "-linux" system) {
  dev = app "Run the VMs of this flake on this machine, without root" (if lacksLocalVms then refusal else privateNode);
}
