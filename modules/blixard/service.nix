# The [Service] section of blixardd.service, with the reason for each permission that `systemd-analyze security` flags.
{
  package,
  # Configured directories that the daemon writes, in addition to its own.
  directories,
  # Shared volumes that are files, and the directories of absolute images. The daemon gives an image to its VM's account.
  images,
  # The sysfs paths for unbinding PCI devices, if VMs may use any. The rest of /sys stays read-only.
  drivers,
}:
{
  Type = "notify";
  ExecStart = "${package}/bin/blixardd --config /etc/blixard/blixardd.toml";
  Restart = "on-failure";
  # At boot, the listen address may take about a second to appear.
  RestartSec = "1s";
  # Restarting does not fix an invalid configuration.
  RestartPreventExitStatus = 78;
  # A helper that got the signal too would fail its call, which a client would otherwise repeat after the restart.
  KillMode = "mixed";
  StateDirectory = "blixard";
  # VM accounts can reach their own directories, but cannot list this one.
  StateDirectoryMode = "0711";
  RuntimeDirectory = [
    "blixard"
    "blixard-epochs"
    # user records of VM accounts
    "userdb"
  ];
  # The epoch tombstones must outlive the daemon: its successor and its queued starts read them.
  RuntimeDirectoryPreserve = true;
  UMask = "0077";
  LimitNOFILE = 65536;
  # When memory runs out, one VM must die, and not the daemon that holds the lease of all.
  OOMScoreAdjust = -900;

  # The daemon runs as root to write the store, start units and change owners. It keeps these capabilities:
  CapabilityBoundingSet = [
    # other accounts' directories, GC roots, and the socket's group
    "CAP_CHOWN"
    "CAP_DAC_OVERRIDE"
    "CAP_DAC_READ_SEARCH"
    "CAP_FOWNER"
    # taps
    "CAP_NET_ADMIN"
    # signalling its own processes, and probing those of a guest
    "CAP_KILL"
    # the importer remounts the store, which is read-only on NixOS
    "CAP_SYS_ADMIN"
    # Nix switches to the identity of its client
    "CAP_SETGID"
    "CAP_SETUID"
  ];
  NoNewPrivileges = true;

  ProtectSystem = "strict";
  ReadWritePaths = [
    # GC roots, and closures from other nodes
    "/nix"
  ]
  ++ directories
  # A missing path does not block the start.
  ++ map (path: "-${path}") (images ++ drivers);
  ProtectHome = true;
  PrivateTmp = true;
  ProtectClock = true;
  ProtectControlGroups = true;
  ProtectHostname = true;
  ProtectKernelLogs = true;
  ProtectKernelModules = true;
  ProtectKernelTunables = true;

  # Settings that cannot be used:
  # - ProtectProc: the daemon reads the groups of any socket client from /proc.
  # - ProcSubset: it also reads the machine's memory, host name and boot ID there.
  # - PrivateUsers: a user namespace would lack the accounts of VMs, and could create no taps or mounts.
  # - IPAddressDeny, PrivateNetwork: nodes, clients and health checks use arbitrary addresses, which change at run time.
  # - RootDirectory: the daemon uses the machine's store, bus and programs.

  # The daemon opens /dev/kvm to detect KVM, and /dev/net/tun to create taps.
  DevicePolicy = "closed";
  DeviceAllow = [
    "/dev/kvm rw"
    "/dev/net/tun rw"
  ];

  LockPersonality = true;
  MemoryDenyWriteExecute = true;
  RestrictRealtime = true;
  RestrictSUIDSGID = true;
  # The importer uses its own mount namespace, and an empty network namespace.
  RestrictNamespaces = "mnt net";
  RestrictAddressFamilies = [
    "AF_UNIX"
    # callers, peers, health checks
    "AF_INET"
    "AF_INET6"
    # taps
    "AF_NETLINK"
  ];
  SystemCallArchitectures = "native";
  SystemCallFilter = [
    "@system-service"
    "@mount"
  ];
  SystemCallErrorNumber = "EPERM";
}
