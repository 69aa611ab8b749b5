# The guest agent: its service, and the device that connects it to the host.
{
  config,
  lib,
  options,
  pkgs,
  ...
}:
let
  cfg = config.blixard.vm;
  inherit (config) microvm;
  inherit (import ./agent-channel.nix { inherit config lib; }) socket;
  check = assertion: message: { inherit assertion message; };

  isSupported = lib.elem cfg.hypervisor [
    "qemu"
    "cloud-hypervisor"
    "firecracker"
  ];
  runsOn = hypervisor: cfg.agent.enable && cfg.hypervisor == hypervisor;
  usesVsock = runsOn "cloud-hypervisor" || runsOn "firecracker";

  hasPci = import ./has-pci.nix { inherit microvm lib; };

  # The vsock device of a guest that has no other. It ends in a Unix socket, so its CID need not be unique on the host.
  ownCid = 3;
  ownSocket = "agent.sock";

  # microvm.nix warns about a guest without a CID. It finds one in `--vsock VALUE`, but not in `--vsock=VALUE`.
  ownArguments = lib.concatLists options.microvm.cloud-hypervisor.extraArgs.definitions;
  hasVsock =
    microvm.vsock.cid != null
    || builtins.match ".*--vsock[ =]([^ ]*,)?cid=.*" (lib.concatStringsSep " " ownArguments) != null;
  vsockArguments = lib.optionals cfg.agent.addsVsock [
    "--vsock"
    "cid=${toString ownCid},socket=${ownSocket}"
  ];
in
{
  options = {
    blixard.vm.agent = {
      enable = lib.mkOption {
        type = lib.types.bool;
        default = isSupported;
        defaultText = lib.literalMD "true for qemu, cloud-hypervisor and firecracker";
        description = "Whether the guest runs `blixard-guest`. The agent reports the guest's health and resource use, and serves `blixard vm exec`, `cp`, `forward`, `ssh` and `logs --journal`.";
      };
      package = lib.mkOption {
        type = lib.types.package;
        defaultText = lib.literalMD "`blixard-guest`, built with the guest's `pkgs`";
        description = "The package of the guest agent.";
      };
      addsVsock = lib.mkOption {
        type = lib.types.bool;
        internal = true;
        default = runsOn "cloud-hypervisor" && !hasVsock;
        description = "Whether cloud-hypervisor gets a vsock device for the agent.";
      };
    };
    # A definition cannot depend on the other definitions of its option, but `apply` can.
    microvm.cloud-hypervisor.extraArgs = lib.mkOption { apply = arguments: arguments ++ vsockArguments ++ cfg.drives.arguments; };
  };

  config = {
    assertions = [
      (check (cfg.agent.enable -> isSupported)
        "blixard.vm.agent.enable: the agent has no channel under ${cfg.hypervisor}; use qemu, cloud-hypervisor or firecracker, or disable the agent."
      )
      (check (usesVsock -> !lib.hasInfix "/" socket)
        "blixard.vm.agent.enable: the vsock socket ${socket} is not in the VM's state directory; use a file name without `/`, or disable the agent."
      )
      (check (cfg.health.units != [ ] -> cfg.agent.enable)
        "blixard.vm.health.units: only the guest agent can check units; set blixard.vm.agent.enable = true."
      )
      (check (lib.any ({ kind, ... }: kind == "command") cfg.health.checks -> cfg.agent.enable)
        "blixard.vm.health.checks: only the guest agent can run a command; set blixard.vm.agent.enable = true."
      )
    ];

    blixard.vm.agent.package = lib.mkOptionDefault (pkgs.callPackage ../../nix/guest-agent.nix { });

    boot.kernelModules = lib.mkIf cfg.agent.enable [
      (if usesVsock then "vmw_vsock_virtio_transport" else "virtio_console")
    ];

    systemd.services = lib.mkIf cfg.agent.enable {
      blixard-guest = {
        description = "Blixard guest agent";
        wantedBy = [ "sysinit.target" ];
        after = [ "systemd-modules-load.service" ];
        # Commands inherit this PATH.
        path = [
          "/run/wrappers"
          "/run/current-system/sw"
        ];
        # The agent starts before ordinary services and stops after them, so that it can report their failures.
        unitConfig = {
          DefaultDependencies = false;
          Before = "sysinit.target shutdown.target";
          Conflicts = "shutdown.target";
          IgnoreOnIsolate = true;
          StartLimitIntervalSec = 0;
        };
        serviceConfig = {
          ExecStart = "${lib.getExe' cfg.agent.package "blixard-guest"}${lib.optionalString usesVsock " --vsock"}";
          Restart = "always";
          RestartSec = 1;
          # A command that runs out of memory must not stop the agent.
          OOMPolicy = "continue";
        };
      };
    };

    microvm = {
      # Last, so that the guest's other devices keep their addresses. Port 0 is reserved for a console.
      qemu.extraArgs = lib.mkIf (runsOn "qemu") (
        lib.mkAfter [
          "-chardev"
          "socket,id=blixard-agent,path=${socket},server=on,wait=off"
          "-device"
          "virtio-serial-${if hasPci then "pci" else "device"},id=blixard-serial,max_ports=2"
          "-device"
          "virtserialport,bus=blixard-serial.0,chardev=blixard-agent,name=blixard.agent"
        ]
      );
      firecracker.extraConfig = lib.mkIf (runsOn "firecracker" && microvm.vsock.cid == null) {
        vsock.guest_cid = lib.mkDefault ownCid;
        vsock.uds_path = lib.mkDefault ownSocket;
      };
      # These hypervisors refuse to start if the socket of an earlier run exists.
      preStart = lib.mkIf usesVsock "${lib.getExe' pkgs.coreutils "rm"} -f ${lib.escapeShellArg socket}";
    };
  };
}
