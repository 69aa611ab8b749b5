# Invalid settings: each `value` must fail with the message in `expectedError`.
inputs:
let
  inherit (import ./machines.nix inputs) lib node guest ifScriptedInitrd;
  inherit (inputs) blixard;

  of = machine: expectedError: {
    value = (machine.config.blixard.vm.runner or machine.config.system.build.toplevel).drvPath;
    inherit expectedError;
  };
  ofNode = settings: of (node settings);
  withModule = module: of ((node { }).extendModules { modules = [ module ]; });
  ofGuestModule = module: of (guest [ module ]);
  ofGuest = settings: ofGuestModule { blixard.vm = settings; };
  withDatabase =
    settings:
    ofGuestModule {
      services.postgresql.enable = true;
      blixard.vm = settings;
    };
  dropping =
    option: items: name:
    ofGuestModule {
      blixard.vm.${option} = items;
      microvm.${option} = lib.mkForce [ ];
    } "microvm.${option}: an override drops ${name}";
  tap = {
    kind = "tap";
    id = "vm-web";
    mac = "02:00:00:00:00:02";
  };
  share = {
    tag = "media";
    source = "/srv/media";
    mountPoint = "/media";
    protocol = "virtiofs";
  };
  volume = {
    name = "data";
    sizeMib = 1;
    mountPoint = "/data";
  };
in
{
  state-beside-a-volume-at-var = ofGuest {
    state = "1GiB";
    volumes = [ (volume // { mountPoint = "/var"; }) ];
  } "blixard.vm.state: it declares the volume `state` at /var";
  automatic-volume-with-a-used-name = ofGuest {
    volumes = [ (volume // { name = "state"; }) ];
  } "blixard.vm.state: it declares the volume `state` at /var";
  detected-state-with-replicas = withDatabase { replicas = 2; } "give each replica its own volume with blixard.vm.state";
  detected-state-with-surge = withDatabase {
    update.strategy = "surge";
  } ''set blixard.vm.disposable = [ "/var/lib/postgresql" ]'';
  detected-state-with-replace = withDatabase {
    placement.onPartition = "replace";
  } "To keep the data, remove blixard.vm.placement.onPartition";
  changing-owners-with-replicas = ofGuest {
    replicas = 2;
    volumes = [ volume ];
  } "the owners of the files on data are recorded in /var/lib/nixos";
  persistent-root = ofGuest { persistent = [ "/" ]; } "blixard.vm.persistent: NixOS creates / at each boot";
  persistent-path-with-a-colon = ofGuest { persistent = [ "/a:b" ]; } "blixard.vm.persistent: /a:b contains a colon";
  disposable-path-with-a-colon = ofGuest { disposable = [ "/a:b" ]; } "blixard.vm.disposable: /a:b contains a colon";
  lean-with-a-pattern-of-iptables = ofGuestModule {
    imports = [ blixard.vmProfiles.lean ];
    networking.firewall.trustedInterfaces = [ "podman+" ];
  } "podman+ matches no interface";
  state-with-unknown-unit = ofGuest { state = "20 gigs"; } "blixard.vm.state: invalid value";
  volume-at-a-dynamic-users-directory = ofGuestModule {
    services.uptime-kuma.enable = true;
    blixard.vm.volumes = [ (volume // { mountPoint = "/var/lib/uptime-kuma"; }) ];
  } "set the mountPoint to /var/lib/private/uptime-kuma";
  secret-file-of-an-unknown-user = ofGuest { secretFiles.key.owner = "grafanna"; } "has no user grafanna";
  secret-files-with-one-path = ofGuest {
    secretFiles = lib.genAttrs [ "first" "second" ] (_: { path = "/etc/key"; });
  } "another secret has the path /etc/key too";
  rbd-beside-local = ofGuest {
    volumes = [
      volume
      {
        name = "other";
        kind = "rbd";
        sizeMib = 1;
        mountPoint = "/other";
      }
    ];
  } "a VM with an RBD volume needs QEMU";
  live-without-qemu = ofGuest {
    hypervisor = "cloud-hypervisor";
    liveMigration = true;
  } "blixard.vm.liveMigration: only QEMU";

  # Invalid node settings.
  role = ofNode { roles = [ "cook" ]; } "services.blixard.roles";
  no-roles = ofNode { roles = [ ]; } "services.blixard.roles";
  type-of-a-setting = ofNode {
    settings.builder.cores = "many";
  } "services.blixard.settings.builder.cores";
  unknown-option = ofNode { sttings = { }; } "services.blixard.sttings";
  bridge-name = ofNode {
    bridge.enable = true;
    bridge.name = "a-name-of-16-chars";
  } "services.blixard.bridge.name";
  join-without-listen = ofNode {
    join.tokenFile = "/run/token";
  } "services.blixard.join.tokenFile: joining a cluster requires a listen address";
  token-in-the-store = ofNode {
    join.tokenFile = "${./refused.nix}";
    settings.cluster.listen = "[::]:7440";
  } "services.blixard.join.tokenFile: the file is in the world-readable Nix store";
  alone-and-no-server = ofNode {
    roles = [ "host" ];
  } "services.blixard.join.tokenFile: a node without the server role cannot create a cluster";
  builder-and-no-server = ofNode {
    roles = [
      "host"
      "builder"
    ];
    join.tokenFile = "/run/token";
    settings.cluster.listen = "10.0.0.1:7440";
  } "services.blixard.roles: a builder must also be a server";
  listens-anywhere = ofNode {
    settings.cluster.listen = "[::]:7440";
  } "services.blixard.settings.cluster.advertise: other nodes cannot reach this one at [::]:7440";
  profile-of-leases = ofNode {
    fencing.profile = "quick";
  } "services.blixard.fencing.profile";
  label-of-a-number = ofNode {
    settings.node.labels.zone = 1;
  } "services.blixard.settings.node.labels.zone";
  shared-volume-anywhere = ofNode {
    settings.host.shared_volumes.media.path = "media.img";
  } "services.blixard.settings.host.shared_volumes.media.path";
  shared-volume-without-a-path = ofNode {
    settings.host.shared_volumes.media.fenced = true;
  } "services.blixard.settings.host.shared_volumes.media.path";
  shared-directory-anywhere = ofNode {
    settings.host.shared_directories.media = { };
  } "services.blixard.settings.host.shared_directories: each name must be an absolute path";
  device-without-its-domain = ofNode {
    settings.host.devices = [ "01:00.0" ];
  } "services.blixard.settings.host.devices";
  socket-among-others = ofNode {
    settings.api.socket = "/run/blixardd.sock";
  } "services.blixard.settings.api.socket: the daemon needs write access to the socket's directory";
  token-out-of-sight = ofNode {
    join.tokenFile = "/root/token";
    settings.cluster.listen = "10.0.0.1:7440";
  } "services.blixard.join.tokenFile: the daemon cannot read files under /home, /root or /tmp";
  tokens-in-the-store = ofNode {
    settings.sources.nix_conf_file = "${./refused.nix}";
  } "services.blixard.settings.sources.nix_conf_file: the Nix store is world-readable";
  secrets-out-of-sight = ofNode {
    settings.host.credentials_dir = "/root/credentials";
  } "services.blixard.settings.host.credentials_dir: the Nix store is world-readable";
  secrets-in-the-store = ofNode {
    settings.host.credentials_dir = "${./.}";
  } "services.blixard.settings.host.credentials_dir: the Nix store is world-readable";
  cache-without-a-key = ofNode {
    caches = [ { url = "http://alpha:5000"; } ];
  } "services.blixard.caches";
  bridge-among-scripts = withModule {
    services.blixard.bridge.enable = true;
    services.blixard.bridge.uplinks = [ "eno1" ];
    networking.useNetworkd = false;
  } "services.blixard.bridge.enable: the bridge requires systemd-networkd";
  no-metrics-to-open = ofNode { metrics.openFirewall = true; } "metrics.openFirewall: the metrics are disabled";
  token-without-metrics = ofNode { metrics.tokenFile = "/run/token"; } "metrics.tokenFile: the metrics are disabled";
  metrics-on-a-name = ofNode {
    metrics.enable = true;
    metrics.listen = "localhost:9440";
  } "IP address and port";
  hidden-metrics-token = ofNode {
    metrics.enable = true;
    metrics.tokenFile = "/root/token";
  } "the daemon cannot read /home, /root or /tmp";
  collector-with-tls = ofNode { tracing.endpoint = "https://127.0.0.1:4317"; } "OTLP/gRPC without TLS";
  dashboard-on-a-host = ofNode {
    roles = [ "host" ];
    web.enable = true;
  } "only a server serves the dashboard";
  url-without-dashboard = ofNode { web.url = "https://blixard.example.org"; } "the dashboard is disabled";
  dashboard-without-url = ofNode {
    web.enable = true;
    web.listen = "[::]:7480";
  } "needs its public origin";
  nothing-to-open = ofNode { openFirewall = true; } "services.blixard.openFirewall: Blixard listens on no port";
  bridge-without-host = ofNode {
    roles = [ "server" ];
    bridge.enable = true;
  } "services.blixard.bridge.enable: the bridge is for VMs";
  bridge-address-of-no-network = ofNode {
    bridge.enable = true;
    bridge.addresses = [ "10.0.0.1" ];
  } "services.blixard.bridge.addresses";
  nat-on-the-network-of-others = ofNode {
    bridge.enable = true;
    bridge.nat = true;
    bridge.addresses = [ "10.0.0.1/24" ];
    bridge.uplinks = [ "eno1" ];
  } "services.blixard.bridge.nat: with uplinks";
  nat-without-a-network = ofNode {
    bridge.enable = true;
    bridge.nat = true;
  } "services.blixard.bridge.nat: NAT requires an IPv4 address on the bridge";
  roles-twice = ofNode { settings.node.roles = [ "server" ]; } "set services.blixard.roles instead";
  without-nix = withModule { nix.enable = false; } "services.blixard.enable: Blixard needs Nix";
  evaluator-kept-out = withModule {
    nix.settings.allowed-users = [ "@wheel" ];
  } "services.blixard.settings.evaluation.user: nix.settings.allowed-users excludes";
  unprivileged-nix-daemon = withModule {
    nix.daemonUser = "nix-daemon";
    nix.settings.experimental-features = [ "local-overlay-store" ];
  } "nix.daemonUser: Blixard writes to the store as root";

  # Invalid guest settings.
  memory-of-text = ofGuest { memory = "512"; } "blixard.vm.memory";
  memory-in-hours = ofGuest {
    memory = "1h";
  } "blixard.vm.memory: invalid value \"1h\", expected a whole number of MiB, or a size such as \"4GiB\"";
  memory-overflow = ofGuest { memory = "99999999999999999999TiB"; } "blixard.vm.memory: invalid value";
  volume-size-in-hours = ofGuest {
    volumes = [ (volume // { sizeMib = "1h"; }) ];
  } "blixard.vm.volumes: sizeMib of data: invalid value";
  duration-without-unit = ofGuest {
    stopTimeoutMs = "90";
  } "blixard.vm.stopTimeoutMs' is not of type `duration such as \"90s\"";
  duration-out-of-range = ofGuest { stopTimeoutMs = 3600001; } "blixard.vm.stopTimeoutMs";
  too-many-vcpus = ofGuest { vcpus = 2000; } "blixard.vm.resources.vcpus";
  hypervisor = ofGuest { hypervisor = "xen"; } "blixard.vm.hypervisor";
  tenant = ofGuest { tenant = "../etc"; } "blixard.vm.tenant";
  unknown-key = ofGuest { memoryy = 1; } "blixard.vm.memoryy";
  check-of-no-kind = ofGuest { health.checks = [ { kind = "ping"; } ]; } "blixard.vm.health.checks";
  mac = ofGuest { interfaces = [ (tap // { mac = "2:0:0:0:0:2"; }) ]; } "mac";
  task-with-checks = ofGuest {
    task = true;
    health.checks = [
      {
        kind = "tcp";
        address = "10.0.0.2:80";
      }
    ];
  } "blixard.vm.health.checks: a task cannot have health checks";
  agent-for-another-hypervisor = ofGuest {
    hypervisor = "crosvm";
    agent.enable = true;
  } "blixard.vm.agent.enable: the agent has no channel under crosvm";
  agent-socket-elsewhere = of (guest [
    {
      blixard.vm.hypervisor = "firecracker";
      microvm.firecracker.extraConfig.vsock.uds_path = "/run/web.vsock";
    }
  ]) "blixard.vm.agent.enable: the vsock socket /run/web.vsock is not in";
  units-without-agent = ofGuest {
    agent.enable = false;
    health.units = [ "nginx.service" ];
  } "blixard.vm.health.units: only the guest agent";
  command-without-agent = ofGuest {
    agent.enable = false;
    health.checks = [
      {
        kind = "command";
        argv = [ "true" ];
      }
    ];
  } "blixard.vm.health.checks: only the guest agent";
  task-with-units = ofGuest {
    task = true;
    health.units = [ "nginx.service" ];
  } "blixard.vm.health.units: a task cannot have health checks";
  service-with-schedule = ofGuest {
    schedule.cron = "0 3 * * *";
  } "blixard.vm.schedule: only a task can have a schedule";
  service-with-timeout = ofGuest { timeoutMs = "1h"; } "blixard.vm.timeoutMs: only a task can have a timeout";
  service-with-arguments = ofGuest { arguments = [ ]; } "blixard.vm.arguments: only a task";
  task-without-result = ofGuest {
    task = true;
    hypervisor = "firecracker";
  } "blixard.vm.task: firecracker on x86_64-linux cannot report the result of a guest";
  status-of-a-service = ofGuest {
    reportExitStatus = true;
  } "blixard.vm.reportExitStatus: only a task";
  replicas-with-host-name = ofGuest {
    replicas = 2;
  } "blixard.vm.replicas: each replica gets its own host name";
  replicas-of-a-task = ofGuest {
    replicas = 2;
    task = true;
  } "blixard.vm.replicas: a task cannot have replicas";
  replicas-with-mac-address = ofGuest {
    replicas = 2;
    interfaces = [ tap ];
  } "blixard.vm.replicas: the replicas would share the MAC addresses";
  replicas-without-identity = ofGuest {
    replicas = 2;
    identity.enable = false;
  } "from the identity disk; set blixard.vm.identity.enable = true";
  surge-with-device = ofGuest {
    update.strategy = "surge";
    devices = [ "0000:01:00.0" ];
  } "so it is refused for PCI devices";
  no-replicas = ofGuest { replicas = 0; } "blixard.vm.replicas";
  canary-without-replicas = ofGuest { update.canary = 1; } "blixard.vm.update.canary: there are more";
  parallel-without-replicas = ofGuest { update.maxParallel = 2; } "blixard.vm.update.maxParallel: this";
  promote-without-canary = ofGuest { update.promote = "manual"; } "blixard.vm.update.promote: there is no";
  macvtap = ofGuest {
    interfaces = [ (tap // { kind = "macvtap"; }) ];
  } "blixard.vm.interfaces: the guest module does not support macvtap; to put the VM on the host's LAN, remove the interface and set blixard.vm.network.mode = \"lan\"";
  replaced-with-mac-address = ofGuest {
    interfaces = [ tap ];
    placement.onPartition = "replace";
  } "may run the VM twice";
  label-of-17-letters = ofGuest {
    volumes = [ (volume // { label = "aaaaaaaaaaaaaaaaa"; }) ];
  } "blixard.vm.volumes";
  interface-twice = ofGuest {
    interfaces = [
      tap
      tap
    ];
  } "blixard.vm.interfaces: two interfaces have the same `id`";
  volume-twice = ofGuest {
    volumes = [
      volume
      (volume // { image = "other.img"; })
    ];
  } "blixard.vm.volumes: two volumes have the same `name`";
  kept-and-shared = ofGuest {
    placement.onPartition = "keep";
    volumes = [ (volume // { kind = "shared"; }) ];
  } "blixard.vm.placement.onPartition: a VM that keeps running";
  two-gigabytes = ofGuestModule { microvm.mem = 2048; } "blixard.vm.memory: QEMU hangs";
  memory-without-unit = ofGuest { memory = 2; } "blixard.vm.memory: 2 means 2 MiB";
  domain-without-port = ofGuest { domain = "example.org"; } "blixard.vm.domain: a domain belongs to a port";
  root-of-a-host = ofGuestModule {
    fileSystems."/" = {
      device = "/dev/disk/by-uuid/0b1c";
      fsType = "ext4";
    };
  } "Do not import a host's hardware-configuration.nix";
  reserved-database = ofGuestModule {
    imports = [ blixard.vmProfiles.database ];
    blixard.profiles.database.databases.postgres = { };
  } "is reserved or invalid";
  device-for-another-hypervisor = ofGuest {
    hypervisor = "firecracker";
    devices = [ "0000:01:00.0" ];
  } "blixard.vm.devices: firecracker does not support PCI passthrough";
  usb-device = of (guest [
    {
      microvm.devices = [
        {
          bus = "usb";
          path = "vendorid=0x0bda,productid=0x2838";
        }
      ];
    }
  ]) "is a USB device";
  unknown-state-share = ofGuest { stateShares = [ "db" ]; } "blixard.vm.stateShares: no share has the tag db";
  lan-without-cluster-network = ofGuest {
    network.mode = "lan";
    network.lans.iot = { };
  } "`lans` and `ipv6` need the cluster network";
  secret-for-another-hypervisor =
    ofGuest
      {
        hypervisor = "cloud-hypervisor";
        identity.enable = false;
        credentials.key = "web/key";
      }
      "blixard.vm.credentials: cloud-hypervisor cannot pass secrets to its guest; set blixard.vm.hypervisor";
  cluster-secret-with-a-long-name = ofGuest {
    identity.enable = false;
    secrets = [ "a-name-of-more-than-28-letters" ];
  } "blixard.vm.secrets: without the identity disk, only QEMU can pass secrets";
  host-key-without-identity = ofGuest {
    identity.enable = false;
    hostKey = true;
  } "blixard.vm.hostKey: the key is on the identity disk";
  secret-anywhere = ofGuest {
    credentials.key = "/etc/shadow";
  } "blixard.vm.credentials: a secret is a path relative to";
  secret-with-a-long-name = ofGuest {
    identity.enable = false;
    credentials.a-name-of-more-than-28-letters = "web/key";
  } "blixard.vm.credentials: QEMU accepts names of at most 28 characters";
  firecracker-that-loses-vsock = of (guest [
    (
      { pkgs, ... }:
      {
        blixard.vm.hypervisor = "firecracker";
        microvm.firecracker.package = pkgs.firecracker // { version = "1.16.1"; };
      }
    )
  ]) "firecracker 1.16.1 disconnects the guest agent";
  identity-under-another-hypervisor = ofGuest {
    hypervisor = "kvmtool";
    identity.enable = true;
  } "blixard.vm.identity.enable: the identity disk is not supported under kvmtool";
  ${ifScriptedInitrd "identity-in-a-scripted-initrd"} = of (guest [
    {
      blixard.vm.identity.enable = true;
      boot.initrd.systemd.enable = false;
    }
  ]) "blixard.vm.identity.enable: only the systemd initrd unpacks the identity disk";
  network-without-identity = ofGuest {
    identity.enable = false;
    network.mode = "cluster";
  } "blixard.vm.network.mode: \"cluster\" needs the identity disk";
  network-with-interfaces = ofGuest {
    interfaces = [ tap ];
    network.mode = "none";
  } "blixard.vm.network.mode: \"none\" cannot be combined with other interfaces";
  ports-without-network = ofGuest {
    interfaces = [ ];
    ports.http.port = 80;
  } "blixard.vm.ports: ports need the cluster network";
  allow-from-on-the-lan = ofGuest {
    network.mode = "lan";
    network.allowFrom = [ "shop" ];
  } "blixard.vm.network.allowFrom: tenants are isolated only on the cluster network";
  port-check-without-network = ofGuest {
    network.mode = "none";
    health.checks = [
      {
        kind = "tcp";
        port = 80;
      }
    ];
  } "blixard.vm.health.checks: a check with `port` needs the cluster network";
  check-without-target = ofGuest {
    health.checks = [ { kind = "tcp"; } ];
  } "blixard.vm.health.checks: a TCP or HTTP check needs either `port` or `address`";
  replaced-on-the-lan = ofGuest {
    network.mode = "lan";
    placement.onPartition = "replace";
  } "on the LAN twice";
  builder-without-keys = of (guest [
    blixard.vmProfiles.builder
  ]) "blixard.profiles.builder.authorizedKeys";
  worker-without-work = of (guest [ blixard.vmProfiles.worker ]) "blixard.profiles.worker.script";

  # Options of microvm.nix that contradict those of `blixard.vm`.
  own-memory = ofGuestModule { microvm.mem = 1024; blixard.vm.memory = 256; } "set blixard.vm.memory instead";
  forced-memory = ofGuestModule { microvm.mem = lib.mkForce 1024; blixard.vm.memory = 256; } "set blixard.vm.memory instead";
  own-vcpus = ofGuestModule { microvm.vcpu = 2; blixard.vm.vcpus = 1; } "set blixard.vm.vcpus instead";
  own-cid = ofGuestModule { microvm.vsock.cid = 7; blixard.vm.vsockCid = 8; } "set blixard.vm.vsockCid instead";
  own-hypervisor = ofGuestModule {
    microvm.hypervisor = "cloud-hypervisor";
    blixard.vm.hypervisor = "qemu";
    blixard.vm.secrets = [ "key" ];
  } "set blixard.vm.hypervisor instead";
  own-credential-file = ofGuestModule {
    blixard.vm.credentials.key = "web/key";
    microvm.credentialFiles.key = "/run/key";
  } "microvm.credentialFiles: an override replaces key";
  dropped-identity-disk = dropping "volumes" [ ] "the identity disk";
  dropped-volume = dropping "volumes" [ volume ] "data.img";
  dropped-interface = dropping "interfaces" [ tap ] "vm-web";
  dropped-share = dropping "shares" [ share ] "media";
  dropped-device = dropping "devices" [ "0000:01:00.0" ] "0000:01:00.0";
}
// import ./refused-flakes.nix inputs
