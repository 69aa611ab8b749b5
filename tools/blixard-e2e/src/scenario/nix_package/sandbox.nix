# The derivations of the package and the guest agent, and their steps that need no compiler. See nix_package.rs.
{
  input ? "",
}:
let
  source = /. + "@checkouts@/blixard";
  pkgs = import /root/nixpkgs {
    config = { };
    overlays = [ ];
  };
  inherit (pkgs) lib;

  derivations = {
    package = pkgs.callPackage (source + "/nix/package.nix") { inherit source; };
    check = derivations.package.override { withTests = true; };
    agent = pkgs.callPackage (source + "/nix/guest-agent.nix") { };
  };

  # Builds with stdenv's setup script, and with Debian's programs in place of stdenv's.
  sandboxed =
    attributes: script:
    derivation (
      {
        inherit input;
        system = builtins.currentSystem;
        outputs = [ "out" ];
        builder = "/stdenv/bin/bash";
        initialPath = "/stdenv";
        args = [
          "-ec"
          ''
            source ${pkgs.path + "/pkgs/stdenv/generic/setup.sh"}
            source ${pkgs.path + "/pkgs/build-support/setup-hooks/multiple-outputs.sh"}
            source ${pkgs.path + "/pkgs/by-name/in/installShellFiles/setup-hook.sh"}
            if [[ -e /usr/bin || $UID == 0 ]]; then
              echo "the sandbox has /usr/bin or runs as root" >&2
              exit 1
            fi
            ${script}
          ''
        ];
      }
      // attributes
    );
in
{
  described = lib.mapAttrs (_: package: {
    inherit (package) drvPath cargoCheckType;
    src = "${package.src}";
    cargoBuildFlags = package.cargoBuildFlags or [ ];
    cargoTestFlags = package.cargoTestFlags or [ ];
  }) derivations;

  # The input lists the compiled programs.
  installed = lib.mapAttrs (
    _: package:
    sandboxed
      {
        inherit (package) name src;
        postInstall = package.postInstall or "";
      }
      ''
        runPhase unpackPhase
        install -D $input -t $out/bin
        runHook postInstall
      ''
  ) derivations;

  # The input has the source's directory, and then a line with the manifest and the path of each test program.
  tested = sandboxed { name = "blixard-tests"; } ''
    export INSTA_WORKSPACE_ROOT=$(head -n 1 <<<"$input") INSTA_UPDATE=no PROPTEST_RNG_SEED=1
    passed=0 ignored=0 failed=()
    while read -r manifest program; do
      cd "$(dirname "$manifest")"
      if CARGO_MANIFEST_DIR=$PWD "$program" --quiet </dev/null >$TMPDIR/log 2>&1; then
        [[ $(<$TMPDIR/log) =~ ([0-9]+)\ passed\;.*\ ([0-9]+)\ ignored\; ]]
        passed=$((passed + BASH_REMATCH[1])) ignored=$((ignored + BASH_REMATCH[2]))
      else
        cat $TMPDIR/log
        failed+=("$program")
      fi
    done < <(tail -n +2 <<<"$input")
    if ((''${#failed[@]})); then
      echo "failed: ''${failed[*]}" >&2
      exit 1
    fi
    echo "     $INSTA_WORKSPACE_ROOT: $passed tests passed, $ignored ignored" >$out
  '';
}
