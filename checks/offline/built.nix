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

  nginx = pkgs.writeText "nginx-1.28.0" "program";
  toplevel = pkgs.runCommand "system" { } ''
    mkdir -p $out/etc/systemd/system/{nginx.service.d,multi-user.target.wants}
    cd $out/etc/systemd/system
    echo ${nginx} > nginx.service.d/overrides.conf
    ln -s /dev/null masked.service
  '';
  contents = import (inputs.blixard + "/modules/guest/list-contents.nix") { inherit pkgs toplevel; };
in
{
  contents-are-listed-without-references = pkgs.runCommand "contents" { allowedReferences = [ ]; } ''
    grep -Ex 'path [a-z0-9]{12} [0-9]+ nginx-1.28.0' ${contents}
    grep -x "unit $(echo ${nginx} | sha256sum | cut -d ' ' -f 1) nginx.service.d/overrides.conf" ${contents}
    grep -x 'unit e3b0c442[0-9a-f]* masked.service' ${contents}
    test $(grep -c ^unit ${contents}) = 2
    cp ${contents} $out
  '';
  valid-settings-are-installed = pkgs.runCommand "valid-settings" { } ''
    grep -x 'cores = 3' ${configuration} > $out
  '';
  worker-fails-with-any-command = pkgs.runCommand "worker-status" { } ''
    ${worker "true | true"} > $out
    if ${worker "false | true"}; then echo "a failure in a pipeline was ignored"; exit 1; fi
    if ${worker "false; true"}; then echo "a failure before the last command was ignored"; exit 1; fi
  '';
}
