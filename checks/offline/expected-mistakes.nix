# Facts about the warnings for beginners' mistakes, and about generated secrets, in the format of expected.nix.
inputs:
let
  inherit (import ./machines.nix inputs) lib sharedPackages;
  inherit (inputs) blixard;
  is = expected: expr: { inherit expr expected; };

  runnerOf = module: (blixard.lib.mkMicrovms { modules = [ sharedPackages ]; } { web = module; }).web;
  # The first sentence of each warning.
  warnings =
    module:
    map (text: lib.head (lib.splitString ". " text)) ((runnerOf { }).extendModules { modules = [ { imports = [ module ]; _file = "web.nix"; } ]; }).config.warnings;
  script = "sleep infinity";
  started = service: service // { wantedBy = [ "multi-user.target" ]; };
in
lib.runTests {
  testMistakesAreNamed =
    is
      [
        "web: nothing starts systemd.services.forgotten"
        "web: systemd.services.hostPath.serviceConfig.ExecStart: systemd does not look for python3 in PATH"
        "web: systemd.services.hostPath.serviceConfig.ExecStart: the guest has no /home/alice/app.py"
        "web: systemd.services.reader imports the credential key, which the guest does not get"
        "web: blixard.vm.state = 20 means 20 MiB"
      ]
      (warnings {
        systemd.services = {
          forgotten = { inherit script; };
          hostPath = started { serviceConfig.ExecStart = "python3 /home/alice/app.py"; };
          reader = started {
            inherit script;
            serviceConfig.ImportCredential = "key";
          };
        };
        blixard.vm.state = 20;
        system.stateVersion = "26.05";
      });

  testWorkingServicesGetNoWarning = is [ ] (warnings {
    systemd.services = {
      scheduled = {
        inherit script;
        startAt = "daily";
      };
      activated = { inherit script; };
      needed = { inherit script; };
      absent = lib.mkIf false { inherit script; };
      "instance@" = { inherit script; };
      manual = {
        inherit script;
        wantedBy = [ ];
      };
      main = started {
        wants = [ "needed.service" ];
        serviceConfig = {
          ExecStart = "-/usr/bin/env true /home/app/data";
          ImportCredential = [
            "key"
            "network.dns"
            "app.*"
          ];
        };
      };
    };
    systemd.sockets.activated.listenStreams = [ "81" ];
    users.users.app.isNormalUser = true;
    blixard.vm = {
      generatedSecrets.key = { };
      disposable = [ "/home" ];
    };
  });

  testTwoGibibytesAvoidTheHang = is [ 2047 2048 ] (
    map
      (
        hypervisor:
        (runnerOf {
          blixard.vm = {
            inherit hypervisor;
            memory = "2GiB";
          };
        }).blixard.resources.memoryMib
      )
      [
        "qemu"
        "cloud-hypervisor"
      ]
  );

  testGeneratedSecretsAreReceived =
    is
      {
        secrets = [
          "db-shop"
          "token"
        ];
        generatedSecrets = {
          db-shop.replaceable = true;
          token.replaceable = false;
        };
      }
      (
        let
          spec =
            (runnerOf (
              { blixard, ... }:
              {
                imports = [ blixard.vmProfiles.database ];
                blixard.profiles.database.databases.shop = { };
                blixard.vm.secretFiles.token.generate = true;
              }
            )).blixard;
        in
        {
          inherit (spec) generatedSecrets;
          secrets = lib.sort lib.lessThan spec.secrets;
        }
      );
}
