use blixard_core::fencing::state::timings::Profile;

use super::*;

fn parse(text: &str) -> Result<Config, String> {
    Config::parse(Path::new("blixardd.toml"), text).map_err(|error| error.to_string())
}

#[test]
fn empty_file_gives_single_node_with_all_roles() {
    let config = parse("").unwrap();
    assert_eq!(config, Config::default());
    assert_eq!(config.node.roles.len(), 3);
}

#[test]
fn reference_file_shows_every_key_and_default() {
    let documented = include_str!("../../../../docs/reference/blixardd.toml");
    // With its keys uncommented, the file is a valid configuration. Its values are the defaults or the examples below.
    let uncomment = |line: &str| {
        let key =
            line.strip_prefix('#').filter(|key| key.starts_with(|first: char| first.is_ascii_lowercase()));
        key.unwrap_or(line).to_owned() + "\n"
    };
    let text: String = documented.lines().map(uncomment).collect();
    let mut expected = Config::default();
    expected.node.name = Some("alpha".parse().unwrap());
    expected.network.lan = Some("eno1".to_owned());
    expected.cluster.listen = Some("0.0.0.0:7440".parse().unwrap());
    expected.cluster.advertise = Some("alpha.example.org:7440".parse().unwrap());
    expected.cluster.peers = [("beta".parse().unwrap(), "10.0.0.12:7440".parse().unwrap())].into();
    expected.cluster.hold_version = Some(blixard_core::cluster::state::version::StateMachineVersion::V12);
    expected.cluster.join_file = Some("/run/secrets/token".into());
    expected.sources.nix_conf_file = Some("/run/secrets/nix.conf".into());
    expected.evaluation.user = Some("blixard-evaluation".to_owned());
    expected.host.bridge = Some("br0".to_owned());
    expected.node.labels = [("zone".to_owned(), "a".to_owned())].into();
    expected.host.disk_mib = Some(102_400);
    expected.evaluation.adapter = Some("{ modules = [ ]; spec = spec: spec; }".to_owned());
    expected.host.memory_reserve_mib = Some(2048);
    expected.host.tenants = ["default".parse().unwrap()].into();
    expected.host.hypervisors = [Hypervisor::Qemu].into();
    let media = SharedVolume { path: "/dev/disk/by-id/media".into(), fenced: false };
    expected.host.shared_volumes = [("media".parse().unwrap(), media)].into();
    expected.host.shared_directories = [("/srv/media".to_owned(), SharedDirectory::default())].into();
    expected.network.lans = [("iot".to_owned(), "vlan30".to_owned())].into();
    expected.network.restricted_ports = [5432].into();
    expected.network.forward_all = Some(true);
    expected.host.image_directories = ["/var/lib/microvms".to_owned()].into();
    expected.host.devices = ["0000:01:00.0".to_owned()].into();
    expected.host.virtiofsd_command = Some("/usr/libexec/virtiofsd".into());
    expected.host.lease_command = Some("/usr/local/bin/blixard-lease".into());
    let timings = Profile::Default.timings();
    expected.fencing = Fencing {
        profile: Some(Profile::Default),
        heartbeat_ms: Some(timings.heartbeat_ms),
        lease_ms: Some(timings.lease_ms),
        grace_ms: Some(timings.grace_ms),
        heartbeat_timeout_ms: Some(timings.heartbeat_timeout_ms),
        tick_ms: Some(timings.tick_ms),
        restart_lease_ms: Some(120_000),
    };
    (expected.builder.max_jobs, expected.builder.cores) = (Some(4), Some(2));
    expected.transfer.fetch_bytes_per_s = Some(50_000_000);
    expected.transfer.send_bytes_per_s = Some(50_000_000);
    expected.api.listen = Some("[::]:7443".parse().unwrap());
    expected.ingress.behind_proxy = Some("127.0.0.1:8480".parse().unwrap());
    expected.evaluation.jobs = Some(4);
    expected.host.ceph = Some(blixard_storage::CephAccess::default());
    expected.web.listen = Some("127.0.0.1:7480".parse().unwrap());
    expected.web.url = Some("https://blixard.example.org".parse().unwrap());
    expected.metrics.listen = Some("[::]:9440".parse().unwrap());
    expected.metrics.token_file = Some("/etc/blixard/metrics-token".into());
    expected.metrics.vm_labels = vec!["team".to_owned()];
    expected.tracing.endpoint = Some("http://127.0.0.1:4317".to_owned());
    expected.cache.listen = Some("0.0.0.0:5000".parse().unwrap());
    expected.cache.key_name = Some("cache.example.org-1".to_owned());
    expected.cache.token_file = Some("/etc/blixard/cache-token".into());
    assert_eq!(parse(&text).unwrap(), expected);
    assert_eq!(parse(documented).unwrap(), Config::default());
    // Update this count when adding a key to the reference file.
    let keys = text.lines().filter(|line| line.contains(" = ") && !line.starts_with('#')).count();
    assert_eq!(keys, 84);
}

/// Each configuration is followed by its error, after the name of the file.
const ERRORS: &str = r#"
node.naem = "a"
    => node.naem: unknown field `naem`, expected one of `name`, `roles`, `labels`
nodes.name = "a"
    => nodes: unknown field `nodes`, expected one of `node`, `storage`, `api`, `cluster`, `fencing`, `host`, `nix`, `sources`, `evaluation`, `builder`, `transfer`, `cache`, `network`, `ingress`, `metrics`, `tracing`, `web`, `log`
node.name = "A/b"
    => node.name: the node name "A/b" must be lower-case letters, digits and `-`, beginning and ending with a letter or digit
node.name = 1
    => node.name: invalid type: integer `1`, expected a string
node.roles = ["server", "cook"]
    => node.roles[1]: unknown variant `cook`, expected one of `server`, `host`, `builder`
node.roles = []
    => node.roles: must contain at least one role
node.roles = ["host", "builder"]
    => node.roles: the `builder` role requires the `server` role
node.labels = { "blixard/node" = "a" }
    => node.labels: blixard/node: the prefix blixard/ is reserved
host.cpu_overcommit = 0
    => host.cpu_overcommit: must be at least 1
host.cpu_overcommit = -1
    => host.cpu_overcommit: invalid value: integer `-1`, expected a whole number from 0 to 4294967295
host.hypervisors = ["xen"]
    => host.hypervisors[0]: unknown variant `xen`, expected one of `qemu`, `cloud-hypervisor`, `firecracker`, `crosvm`, `kvmtool`, `stratovirt`, `alioth`
host.tenants = ["A"]
    => host.tenants[0]: the tenant name "A" must be lower-case letters, digits and `-`, beginning and ending with a letter or digit
cluster.listen = "7440"
    => cluster.listen: "7440" is not an address: expected HOST:PORT, with a port
cluster.listen = "0.0.0.0:7440"
    => cluster.listen: other nodes cannot connect to 0.0.0.0:7440; set cluster.advertise to this node's host name or IP address and port
cluster.advertise = "alpha:7440"
    => cluster.advertise: requires `cluster.listen`
cluster.join_file = "token"
    => cluster.join_file: token is not an absolute path
storage.data_dir = "var"
    => storage.data_dir: var is not an absolute path
host.runtime_dir = "/tmp/vms"
    => host.runtime_dir: /tmp/vms must be below /run, because systemd creates it as a runtime directory
host.runtime_dir = "/run/blixard"
    => host.runtime_dir: must not be the directory of `api.socket`, which systemd empties when the daemon stops
host.lease_command = "blixard-lease"
    => host.lease_command: blixard-lease is not an absolute path
host.virtiofsd_command = "virtiofsd"
    => host.virtiofsd_command: virtiofsd is not an absolute path
host.shared_directories = { "/srv/../etc" = {} }
    => host.shared_directories: "/srv/../etc" must be an absolute path without `.`, `..` or a trailing slash
host.shared_directories = { "/var/lib" = {} }
    => host.shared_directories: /var/lib overlaps Blixard's own directory /var/lib/blixard
host.shared_directories = { "/srv" = { writable = true }, "/srv/media" = {} }
    => host.shared_directories: /srv/media is below /srv, which VMs can write to: a VM could replace it with a symlink
host.shared_volumes = { media = { path = "/srv/../etc/passwd" } }
    => host.shared_volumes: "/srv/../etc/passwd" must be an absolute path without `.`, `..` or a trailing slash
host.shared_volumes = { media = { path = "/srv/a.img" } }
host.shared_directories = { "/srv" = { writable = true } }
    => host.shared_volumes: /srv/a.img is below /srv, which VMs can write to: a VM could replace it with a symlink
host.devices = ["01:00.0"]
    => host.devices: "01:00.0" is not a PCI address such as 0000:01:00.0
fencing.profile = "slow"
    => fencing.profile: unknown variant `slow`, expected one of `fast`, `default`, `relaxed`
fencing.silence_ms = 7300
    => fencing: the heartbeat timeout of 7300 ms must be at least 7392 ms: a lease of 6000 ms and a grace period of 1000 ms can last 7142 ms with 1 % clock drift, and the leader checks every 250 ms
fencing.profile = "fast"
fencing.lease_ms = 1000
fencing.silence_ms = 5000
    => fencing: a lease of 1000 ms is too short for a heartbeat every 300 ms: two heartbeats, an election of 400 ms, two round trips of 50 ms and a pause of 500 ms take 1600 ms
sources.upload_max_mib = 0
    => sources.upload_max_mib: must be at least 1
sources.fetch_time_limit_s = 0
    => sources.fetch_time_limit_s: must be at least 1
sources.nix_conf_file = "nix.conf"
    => sources.nix_conf_file: nix.conf is not an absolute path
evaluation.time_limit_s = 0
    => evaluation.time_limit_s: must be at least 1
evaluation.memory_max_mib = 64
    => evaluation.memory_max_mib: must be at least 128
evaluation.output_max_mib = -1
    => evaluation.output_max_mib: invalid value: integer `-1`, expected a whole number, 0 or more
evaluation.output_max_mib = 1099511627777
    => evaluation.output_max_mib: must be at most 1099511627776
evaluation.user = "root"
    => evaluation.user: must be an unprivileged user, because it evaluates untrusted code
builder.log_max_mib = 0
    => builder.log_max_mib: must be at least 1
builder.max_jobs = 0
    => builder.max_jobs: must be at least 1; omit it to use nix-daemon's setting
transfer.peers_max = 0
    => transfer.peers_max: must be between 1 and 16, but is 0
transfer.peers_max = 17
    => transfer.peers_max: must be between 1 and 16, but is 17
transfer.memory_max_mib = 5
    => transfer.memory_max_mib: must be at least 6 (2 MiB per peer, with transfer.peers_max = 3), but is 5
transfer.memory_max_mib = 4097
    => transfer.memory_max_mib: must be at most 4096
transfer.uploads_max = 0
    => transfer.uploads_max: must be between 1 and 256, but is 0
transfer.uploads_max = 257
    => transfer.uploads_max: must be between 1 and 256, but is 257
transfer.uploads_per_node_max = 17
    => transfer.uploads_per_node_max: must be between 1 and 16, but is 17
transfer.fetch_bytes_per_s = 1000
    => transfer.fetch_bytes_per_s: must be at least 26215, but is 1000
transfer.send_bytes_per_s = 500000
    => transfer.send_bytes_per_s: 500000 is so slow that uploads would time out with transfer.uploads_max = 16; set it to at least 838861, or lower transfer.uploads_max
cache.listen = "5000"
    => cache.listen: "5000" is not an IP address and port such as 0.0.0.0:5000
cache.key_name = "a:b"
    => cache.key_name: "a:b" must be non-empty, without colons or whitespace
cache.token_file = "token"
    => cache.token_file: token is not an absolute path
log.filter = "a=b=c"
    => log.filter: error parsing level filter: expected one of "off", "error", "warn", "info", "debug", "trace", or a number 0-5
"#;

#[test]
fn errors_name_file_key_and_reason() {
    let mut text = String::new();
    for line in ERRORS.lines() {
        if let Some(reason) = line.strip_prefix("    => ") {
            assert_eq!(parse(&text), Err(format!("invalid configuration blixardd.toml: {reason}")), "{text}");
            text.clear();
        } else {
            text += &format!("{line}\n");
        }
    }
}

#[test]
fn syntax_error_shows_its_line() {
    insta::assert_snapshot!(parse("[node\nname").unwrap_err(), @r"
    invalid configuration blixardd.toml: TOML parse error at line 1, column 6
      |
    1 | [node
      |      ^
    unclosed table, expected `]`
    ");
}

#[test]
fn redundant_slashes_are_removed_from_directories() {
    let host =
        parse("[host]\nruntime_dir = \"/run//vms/\"\ncredentials_dir = \"/run/secrets/\"").unwrap().host;
    // Compare as text, because `Path` ignores redundant slashes.
    assert_eq!(host.runtime_dir.to_str(), Some("/run/vms"));
    assert_eq!(host.credentials_dir.to_str(), Some("/run/secrets"));
}

#[test]
fn missing_file_error_names_path() {
    let error = Config::load(Path::new("/nonexistent/blixardd.toml")).unwrap_err();
    assert_eq!(error.to_string(), "cannot read the configuration /nonexistent/blixardd.toml");
}

/// Parses the snapshots of `modules/blixard`. `cargo xtask nix` checks that they are current.
#[test]
fn nixos_module_configurations_are_valid() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../checks/offline/snapshots");
    let mut read = 0;
    for entry in std::fs::read_dir(dir).unwrap() {
        let file = entry.unwrap().path();
        if file.extension().is_some_and(|extension| extension == "toml") {
            Config::load(&file).unwrap_or_else(|error| panic!("{error}"));
            read += 1;
        }
    }
    assert!(read >= 3, "only {read} configurations were found");
}

#[test]
fn errors_quote_only_short_excerpts() {
    let long = "é".repeat(100_000);
    for text in [
        format!("a = {}", "[".repeat(100_000)),
        format!("\"{long}\" = 1"),
        format!("[node]\nroles = [\"{long}\"]"),
    ] {
        assert!(parse(&text).unwrap_err().len() < 1000);
    }
}

#[test]
fn durations_and_sizes_accept_units() {
    let text = "host.disk_mib = '2GiB'\nbuilder.timeout_s = '1h30m'\nfencing.tick_ms = '0.25s'\n\
                transfer.fetch_bytes_per_s = '50MB'\nnode.labels.delay_ms = '1s'";
    let plain = "host.disk_mib = 2048\nbuilder.timeout_s = 5400\nfencing.tick_ms = 250\n\
                 transfer.fetch_bytes_per_s = 50000000\nnode.labels.delay_ms = '1s'";
    assert_eq!(parse(text).unwrap(), parse(plain).unwrap());
    for invalid in ["100G", "'2048'", "'1h'", "'-1GiB'"] {
        let error = parse(&format!("[host]\ndisk_mib = {invalid}")).unwrap_err();
        assert!(error.contains("a whole number of MiB, such as 102400"), "{error}");
    }
}

#[test]
fn restart_lease_is_bounded_and_leaves_cluster_timings_alone() {
    let fencing = parse("[fencing]\nrestart_lease_ms = \"5m\"").unwrap().fencing;
    assert_eq!((fencing.restart_lease_ms(), fencing.timings()), (300_000, None));
    assert!(parse("[fencing]\nrestart_lease_ms = \"2h\"").is_err());
}

#[test]
fn api_listener_needs_a_server_and_its_own_port() {
    let listen = "[api]\nlisten = \"[::]:7443\"\n";
    assert_eq!(parse(listen).unwrap().api.listen.unwrap().port(), 7443);
    for (other, reason) in [
        ("[node]\nroles = [\"host\"]", "`server` role"),
        ("[cluster]\nlisten = \"[::]:7443\"\nadvertise = \"n1:7443\"", "another port"),
    ] {
        let error = parse(&format!("{listen}{other}")).unwrap_err();
        assert!(error.contains("api.listen") && error.contains(reason), "{error}");
    }
}

#[test]
fn invalid_metrics_settings_are_rejected() {
    for (text, expected) in [
        ("metrics.listen = ':9440'", "metrics.listen: \":9440\" is not an IP address and port"),
        ("metrics.listen = '[::]:0'", "metrics.listen: port 0"),
        ("metrics.token_file = 'token'", "metrics.token_file: token is not an absolute path"),
        ("metrics.listen = '[::]:7443'\napi.listen = 'n1:7443'", "`api.listen` already uses port 7443"),
    ] {
        let error = parse(text).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn generations_and_jobs_must_be_in_range() {
    for (key, max) in [("storage.keep_generations", 10), ("evaluation.jobs", 256)] {
        parse(&format!("{key} = {max}")).unwrap();
        for value in [0, max + 1] {
            let error = format!("{:?}", parse(&format!("{key} = {value}")).unwrap_err());
            assert!(error.contains(key) && error.contains(&format!("between 1 and {max}")), "{error}");
        }
    }
}
