# Settings and assertions for single hypervisors. See docs/manual/hypervisors.md.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.blixard.vm;
  inherit (config) microvm;
  check = assertion: message: { inherit assertion message; };

  isFirecracker = cfg.hypervisor == "firecracker";
  inherit (pkgs.stdenv.hostPlatform) isx86_64;

  hasNoClock = cfg.hypervisor == "qemu" && microvm.qemu.machine == "microvm" && microvm.qemu.machineOpts == null;

  inherit (import ./from-microvm.nix) firecrackerDrive firecrackerDrives;

  # The arguments of microvm.nix without `i8042.nopnp`, with which a kernel that uses ACPI ignores Ctrl-Alt-Del.
  bootArguments = "console=ttyS0,115200 reboot=k panic=1 i8042.noaux i8042.nomux i8042.dumbkbd ${toString microvm.kernelParams}";

  # Firecracker does not start with SMT and an odd number of vCPUs other than 1.
  hasOddVcpus = microvm.vcpu > 1 && lib.mod microvm.vcpu 2 == 1;

  # After a pause, these versions deliver no vsock data to the guest (firecracker-microvm/firecracker pull request 6100).
  firecrackerVersion = microvm.firecracker.package.version or "";
  losesVsockAtResume = lib.elem firecrackerVersion [
    "1.16.0"
    "1.16.1"
  ];

  withFirecrackerDefaults =
    settings:
    settings
    // {
      drives = firecrackerDrives microvm settings ++ lib.mapAttrsToList (id: path: firecrackerDrive microvm id path true) cfg.drives.files;
      boot-source = {
        boot_args = bootArguments;
      }
      // settings.boot-source or { };
      # Firecracker logs to the guest's console, where its messages would hide the last lines of a task.
      logger = settings.logger or { level = "Error"; };
      machine-config = lib.optionalAttrs hasOddVcpus { smt = false; } // settings.machine-config or { };
    };
in
{
  options = {
    blixard.vm.network.vhost = lib.mkOption {
      type = lib.types.bool;
      default = false;
      description = "Whether the host's kernel moves the packets of the `cluster` or `lan` interface, instead of QEMU. Every host that may run the VM needs `/dev/vhost-net`.";
    };
    blixard.vm.volumes = lib.mkOption {
      type = lib.types.listOf (
        lib.types.submodule {
          options.direct = lib.mkOption {
            type = lib.types.bool;
            default = false;
            description = "Whether the hypervisor bypasses the host's page cache. The file system of the image must support `O_DIRECT`. Firecracker does not support it.";
          };
        }
      );
    };
    # Unlike a definition, `apply` can complete the user's own list of drives.
    microvm.firecracker.extraConfig = lib.mkOption { apply = withFirecrackerDefaults; };
  };

  config = {
    assertions = [
      (check (cfg.network.vhost -> cfg.hypervisor == "qemu")
        "blixard.vm.network.vhost: ${cfg.hypervisor} does not use vhost-net; remove the option, or set blixard.vm.hypervisor = \"qemu\"."
      )
      (check (cfg.network.vhost -> cfg.network.mode == "cluster" || cfg.network.mode == "lan")
        "blixard.vm.network.vhost: it applies only to the modes \"cluster\" and \"lan\"; remove the option, or set blixard.vm.network.mode."
      )
      (check (isFirecracker -> !lib.any (volume: volume.direct) cfg.volumes)
        "blixard.vm.volumes: firecracker cannot bypass the host's page cache; remove `direct`, or use qemu or cloud-hypervisor."
      )
      (check (isFirecracker && cfg.agent.enable -> !losesVsockAtResume)
        "microvm.firecracker.package: firecracker ${firecrackerVersion} disconnects the guest agent after a snapshot or a backup; update nixpkgs to get 1.16.2 or newer."
      )
      (check (isFirecracker -> microvm.vcpu <= 32)
        "blixard.vm.vcpus: firecracker supports at most 32 vCPUs, not ${toString microvm.vcpu}; use fewer, or another hypervisor."
      )
    ];

    # Under KVM, this machine has no clock by default, and the kernel waits a second at each attempt to read it.
    microvm.qemu.extraArgs = lib.mkIf hasNoClock [
      "-machine"
      "rtc=on"
    ];

    systemd.services = lib.mkMerge [
      # On x86-64, Firecracker keeps running after its guest has powered off, and exits only when the guest reboots.
      (lib.mkIf (isFirecracker && isx86_64) {
        systemd-poweroff.unitConfig.SuccessAction = "reboot-force";
      })

      # cloud-hypervisor restarts a guest that reboots or panics, which would bypass `blixard.vm.restart`. The host ends
      # it at a second boot ID (crates/blixard-lease/src/shim/console/guest_reports.rs). task.nix does the same for tasks.
      (lib.mkIf (cfg.hypervisor == "cloud-hypervisor" && cfg.kind == "service") {
        blixard-guest-started = {
          description = "Report the boot of the guest to Blixard";
          wantedBy = [ "sysinit.target" ];
          unitConfig = {
            DefaultDependencies = false;
            Before = "sysinit.target";
          };
          serviceConfig = {
            Type = "oneshot";
            RemainAfterExit = true;
            ExecStart = pkgs.writeShellScript "blixard-guest-started" ''
              echo "<0>blixard: guest started in boot $(</proc/sys/kernel/random/boot_id)" > /dev/kmsg
            '';
          };
        };
      })
    ];
  };
}
