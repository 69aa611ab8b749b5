# Facts about the settings for single hypervisors, for `lib.runTests`.
inputs:
let
  inherit (import ./machines.nix inputs) lib guest;
  is = expected: expr: { inherit expr expected; };

  data = {
    name = "data";
    mountPoint = "/data";
    sizeMib = 1;
  };
  on =
    hypervisor: module:
    guest [
      module
      {
        blixard.vm = {
          inherit hypervisor;
          # expected-images.nix covers the further drives.
          splitStore = false;
          # expected-state.nix covers the automatic volume.
          volumesWithFixedOwners = [ "data" ];
        };
        system.stateVersion = lib.trivial.release;
      }
    ];
  plain =
    microvm:
    lib.nixosSystem {
      system = "x86_64-linux";
      modules = [
        inputs.microvm.nixosModules.microvm
        {
          inherit microvm;
          boot.kernelParams = [ "i8042.nopnp=0" ];
          system.stateVersion = lib.trivial.release;
        }
      ];
    };

  # The JSON configuration that microvm.nix writes for Firecracker, with these changes to the `microvm` options.
  firecrackerJson =
    { config, pkgs, ... }:
    changes:
    lib.elemAt
      (import (inputs.microvm + "/lib/runners/firecracker.nix") {
        pkgs = pkgs // {
          writers.writeJSON = _: lib.id;
          lib = lib // {
            escapeShellArgs = lib.id;
          };
        };
        microvmConfig = config.microvm // { hostName = "web"; } // changes;
        linuxTarget = "Image";
      }).command
      2;
  firecracker = on "firecracker" {
    blixard.vm.vcpus = 3;
    blixard.vm.volumes = [ data ];
  };
  ours = firecrackerJson firecracker { };
  upstream = firecrackerJson firecracker {
    firecracker = firecracker.config.microvm.firecracker // {
      extraConfig = { };
    };
  };
  cacheTypes = json: map (drive: drive.cache_type or null) json.drives;
  comparable = drive: removeAttrs drive [ "cache_type" ] // { path_on_host = "${drive.path_on_host}"; };
  bootArguments = json: lib.splitString " " json.boot-source.boot_args;
  rebootsToPowerOff =
    { config, ... }:
    lib.hasInfix "SuccessAction=reboot-force" (
      config.systemd.units."systemd-poweroff.service".text or ""
    );
  customized = firecrackerJson (on "firecracker" {
    blixard.vm.vcpus = 2;
    microvm.firecracker.extraConfig.drives = [
      { drive_id = "durable"; }
      {
        drive_id = "scratch";
        cache_type = "Unsafe";
      }
    ];
  }) { };

  qemu = on "qemu" {
    blixard.vm = {
      memory = 1024;
      network.vhost = true;
      volumes = [ (data // { direct = true; }) ];
    };
    microvm.hotplugMem = 4096;
  };
  cloudHypervisor = on "cloud-hypervisor" {
    blixard.vm.memory = 1024;
    microvm.hotplugMem = 4096;
  };

  # The options that the failed assertions name.
  refusedOptions =
    machine:
    map ({ message, ... }: lib.head (lib.splitString ":" message)) (
      lib.filter ({ assertion, ... }: !assertion) machine.config.assertions
    );

  # The spec that the daemon derives from a microvm.nix guest.
  converted =
    microvm:
    (lib.head
      (import (inputs.blixard + "/crates/blixard-nix/src/evaluate.nix")
        {
          ask = null;
          describe = true;
        }
        {
          blixard.microvmNix = [ "web" ];
          nixosConfigurations.web = plain microvm;
        }
      ).vms
    ).spec;
  refusalsOfPlainFirecracker =
    settings: (converted (settings // { hypervisor = "firecracker"; })).microvmNix.refusals;
in
lib.runTests {
  testMemoryIsReturnedWhereItChangesNothingElse =
    let
      tap.blixard.vm.interfaces = [ { kind = "tap"; id = "vm-web"; mac = "02:00:00:00:00:02"; } ];
    in
    is [ true true false false false false ] (
      map (machine: machine.config.microvm.balloon) [
        (on "qemu" tap)
        (on "cloud-hypervisor" { })
        (on "cloud-hypervisor" tap)
        (on "qemu" (tap // { microvm.qemu.machine = "q35"; }))
        (on "qemu" { blixard.vm.devices = [ "0000:01:00.0" ]; })
        firecracker
      ]
    );
  # The drives are the store, the volume and the identity disk.
  testFirecrackerFlushesWritableDrives = is [ null "Writeback" null ] (cacheTypes ours);
  testFirecrackerKeepsTheDrivesOfMicrovmNix = is (map comparable upstream.drives) (
    map comparable ours.drives
  );
  testOwnFirecrackerDrivesFlushByDefault = is [ "Writeback" "Unsafe" ] (cacheTypes customized);
  testFirecrackerDropsOnlyNopnp = is (lib.remove "i8042.nopnp" (bootArguments upstream)) (
    bootArguments ours
  );
  testFirecrackerHasSmtOnlyWithEvenVcpus = is [ false true ] [
    ours.machine-config.smt
    customized.machine-config.smt
  ];
  testFirecrackerGuestRebootsToPowerOff = is [ true false ] (
    map rebootsToPowerOff [
      firecracker
      qemu
    ]
  );

  testCloudHypervisorGuestReportsItsBoot = is [ true false ] (
    map (machine: machine.config.systemd.services ? blixard-guest-started) [
      cloudHypervisor
      qemu
    ]
  );

  testHotplugMemoryIsCounted = is [ 5120 5120 ] (
    map (machine: machine.config.blixard.vm.spec.resources.memoryMib) [
      qemu
      cloudHypervisor
    ]
  );
  testHotplugMemoryOfPlainGuestIsCounted =
    is 5120
      (converted {
        hypervisor = "cloud-hypervisor";
        vsock.cid = 3;
        mem = 1024;
        hotplugMem = 4096;
      }).resources.memoryMib;
  testVhostReachesTheTap = is [ true false ] (
    map (machine: (lib.head machine.config.microvm.interfaces).tap.vhost) [
      qemu
      cloudHypervisor
    ]
  );
  testDirectReachesTheVolume = is [ true false ] (lib.catAttrs "direct" qemu.config.microvm.volumes);

  testSupportedSettingsPass = is [ ] (refusedOptions qemu ++ refusedOptions firecracker);
  testFirecrackerRefusesUnsupportedSettings =
    is [ "blixard.vm.network.vhost" "blixard.vm.volumes" "blixard.vm.vcpus" ]
      (
        refusedOptions (
          on "firecracker" {
            blixard.vm = {
              vcpus = 34;
              network.vhost = true;
              volumes = [ (data // { direct = true; }) ];
            };
          }
        )
      );
  testPlainFirecrackerFlushesItsVolumes =
    let
      machine = plain {
        hypervisor = "firecracker";
        volumes = [ { image = "data.img"; mountPoint = "/data"; size = 8; } ];
      };
      inherit (import (inputs.blixard + "/modules/guest/from-microvm.nix")) withSafeVolumes;
    in
    is [ null "Writeback" ] (cacheTypes (firecrackerJson (withSafeVolumes machine) { }));
  testPlainQemuOpensOverlaysThatCoverItsVolumes =
    let
      inherit (import (inputs.blixard + "/modules/guest/from-microvm.nix")) convert withSafeVolumes;
      volume = image: { inherit image; mountPoint = "/${baseNameOf image}"; size = 8; };
      opensOverlays =
        settings:
        let
          inherit ((withSafeVolumes (plain ({ volumes = [ (volume "/tank/Data.img") ]; } // settings))).config) microvm;
        in
        (convert "db" microvm).derived ? labels."blixard/overlays";
    in
    is [ true false false false false ] (
      map opensOverlays [
        { }
        { volumes = [ ]; }
        { volumes = [ (volume "a.img") (volume "b.img" // { readOnly = true; }) ]; }
        { preStart = "rm -f /tank/Data.img"; }
        { hypervisor = "cloud-hypervisor"; }
      ]
    );
  testStopTimeoutFollowsTheSlowestService = is [ 120 330 181 3600 120 ] (
    map (serviceConfig: (on "qemu" { systemd.services.app = { inherit serviceConfig; }; }).config.blixard.vm.spec.stopTimeoutMs / 1000) [
      { TimeoutStopSec = 5; }
      { TimeoutSec = "5min"; }
      { TimeoutStopSec = "2m 30s 500ms"; }
      { TimeoutStopSec = "infinity"; }
      { Type = "oneshot"; TimeoutSec = "1h"; }
    ]
  );
  testPlainFirecrackerNeedsEvenVcpusForSmt = is [ 1 0 ] (
    map (settings: lib.length (refusalsOfPlainFirecracker settings)) [
      { vcpu = 3; }
      {
        vcpu = 3;
        firecracker.extraConfig.machine-config.smt = false;
      }
    ]
  );
}
