# Tests that run a program: each derivation must build.
inputs:
let
  inherit (import ./machines.nix inputs) node guest;
  pkgs = inputs.nixpkgs.legacyPackages.x86_64-linux;

  configuration =
    (node {
      settings.builder.cores = 3;
      settings.builder.timeout_s = "1h30m";
      settings.host.disk_mib = "100GiB";
    }).config.environment.etc."blixard/blixardd.toml".source;

  worker =
    script:
    (guest [
      inputs.blixard.vmProfiles.worker
      { blixard.profiles.worker = { inherit script; }; }
    ]).config.systemd.services.blixard-worker.serviceConfig.ExecStart;
in
{
  valid-settings-are-installed = pkgs.runCommand "valid-settings" { } ''
    grep -x 'cores = 3' ${configuration} > $out
  '';
  worker-fails-with-any-command = pkgs.runCommand "worker-status" { } ''
    ${worker "true | true"} > $out
    if ${worker "false | true"}; then echo "a failure in a pipeline was ignored"; exit 1; fi
    if ${worker "false; true"}; then echo "a failure before the last command was ignored"; exit 1; fi
  '';
}
