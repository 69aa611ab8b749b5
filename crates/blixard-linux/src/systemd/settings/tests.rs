//! Snapshots of unit properties, and invalid units.

use std::collections::BTreeMap;

use blixard_model::VmId;
use blixard_model::unit::{RunUnitName, StopUnitName};

use super::*;

fn unit() -> TransientUnit {
    let vm: VmId = "acme/web-1".parse().unwrap();
    TransientUnit {
        name: RunUnitName::of(&vm),
        description: "Blixard VM acme/web-1".to_owned(),
        slice: "blixard-acme.slice".to_owned(),
        account: None,
        argv: vec!["/nix/store/x/bin/run".to_owned(), "a $b %c".to_owned()],
        environment: BTreeMap::from([
            ("BLIXARD_EPOCH".to_owned(), "3".to_owned()),
            ("BLIXARD_GENERATION".to_owned(), "7".to_owned()),
        ]),
        working_directory: "/var/lib/blixard/vms/acme/web-1".to_owned(),
        runtime_directory: "/run/blixard/vms/acme/web-1".to_owned(),
        readiness: Readiness::Executed,
        start_timeout_ms: 30_000,
        stop_timeout_ms: 1_000,
        restart: RestartPolicy::Always { delay_ms: 1_000, burst: 5, within_ms: 60_000 },
        memory_max: 512 << 20,
        tasks_max: 64,
        cpu_quota: 3_000_000,
        cpu_weight: 200,
        devices: vec!["/dev/kvm".to_owned()],
        writable: vec!["/srv/volumes/acme".to_owned()],
        credentials: vec![],
        bound_to: Some("blixard-lease.service"),
        before: "blixard-drain.service",
        files: None,
        tap_removals: Vec::new(),
        namespace: None,
        outbound_table: None,
    }
}

pub(crate) fn graceful_stop() -> GracefulStop {
    let vm: VmId = "acme/web-1".parse().unwrap();
    GracefulStop {
        run: RunUnitName::of(&vm),
        name: StopUnitName::of(&vm),
        slice: "blixard-acme.slice".to_owned(),
        account: None,
        program: "/nix/store/x/bin/microvm-shutdown".to_owned(),
        environment: BTreeMap::from([("MAINPID".to_owned(), "41".to_owned())]),
        working_directory: "/var/lib/blixard/vms/acme/web-1".to_owned(),
        runtime_directory: "/run/blixard-vms/acme/web-1".to_owned(),
        main_pid: 41,
        timeout_ms: 30_000,
    }
}

pub(crate) fn text(settings: &[Setting]) -> String {
    let lines: Vec<String> = settings.iter().map(|(name, value)| format!("{name} = {value}")).collect();
    lines.join("\n")
}

#[test]
fn vm_unit_properties_match_snapshot() {
    insta::assert_snapshot!(text(&settings(&unit()).unwrap()));
}

#[test]
fn stop_unit_has_hypervisor_sandbox() {
    insta::assert_snapshot!(text(&stop_settings(&graceful_stop())), @r#"
    Description = "Graceful shutdown of blixard-vm-acme-web\\x2d1-run.service"
    Slice = "blixard-acme.slice"
    ExecStartEx = [("/nix/store/x/bin/microvm-shutdown", ["/nix/store/x/bin/microvm-shutdown"], ["no-env-expand"])]
    Environment = ["PATH=/run/current-system/sw/bin:/usr/sbin:/usr/bin:/sbin:/bin", "MAINPID=41"]
    StandardOutput = "journal"
    StandardError = "journal"
    SyslogLevelPrefix = false
    SyslogIdentifier = "blixard-vm-acme-web\\x2d1-stop.service"
    WorkingDirectory = "/var/lib/blixard/vms/acme/web-1"
    ReadWritePaths = ["/var/lib/blixard/vms/acme/web-1", "/run/blixard-vms/acme/web-1"]
    JoinsNamespaceOf = ["blixard-vm-acme-web\\x2d1-run.service"]
    Type = "oneshot"
    CollectMode = "inactive-or-failed"
    KillMode = "control-group"
    KillSignal = 9
    SendSIGKILL = true
    TimeoutStartUSec = uint64 30000000
    MemoryMax = uint64 268435456
    TasksMax = uint64 64
    DevicePolicy = "closed"
    NoNewPrivileges = true
    PrivateTmp = true
    ProtectHome = "yes"
    ProtectSystem = "strict"
    ProtectKernelTunables = true
    ProtectKernelModules = true
    ProtectKernelLogs = true
    ProtectControlGroups = true
    ProtectClock = true
    RestrictSUIDSGID = true
    RestrictRealtime = true
    LockPersonality = true
    UMask = uint32 63
    "#);
}

#[test]
fn identity_disk_mounts_runtime_directory() {
    let environment = [(ENV_IDENTITY.to_owned(), "system.hostname=web".to_owned())].into();
    let all = text(&settings(&TransientUnit { environment, ..unit() }).unwrap());
    assert!(
        all.contains(r#"BindPaths = [("/run/blixard/vms/acme/web-1", "/run/blixard-vm", false"#),
        "{all}"
    );
}

#[test]
fn notify_unit_accepts_all_processes() {
    let notified = TransientUnit { readiness: Readiness::Notified, ..unit() };
    let all = text(&settings(&notified).unwrap());
    assert!(all.contains("Type = \"notify\"\nNotifyAccess = \"all\""), "{all}");
}

#[test]
fn account_sets_user_and_group() {
    let account = Some(Account { user: "microvm".to_owned(), group: "kvm".to_owned() });
    let all = text(&settings(&TransientUnit { account, ..unit() }).unwrap());
    assert!(all.contains("User = \"microvm\"\nGroup = \"kvm\""), "{all}");
    assert!(!text(&settings(&unit()).unwrap()).contains("User"), "root needs no User setting");
}

#[test]
fn non_root_account_gets_extra_restrictions() {
    let under = |user: &str| {
        let account = Some(Account { user: user.to_owned(), group: user.to_owned() });
        text(&settings(&TransientUnit { account, ..unit() }).unwrap())
    };
    let dedicated = under("blixard-vm-7");
    let root = under("root");
    // Root's settings are a prefix: a runner that switches users needs its privileges.
    assert!(dedicated.starts_with(root.replace("\"root\"", "\"blixard-vm-7\"").as_str()), "{root}");
    let (_, closed) = dedicated.split_once("UMask = uint32 63\n").unwrap();
    insta::assert_snapshot!(closed, @r#"
    CapabilityBoundingSet = uint64 0
    RestrictNamespaces = uint64 0
    SystemCallArchitectures = ["native"]
    SystemCallFilter = (true, ["@system-service", "seccomp", "landlock_create_ruleset", "landlock_add_rule", "landlock_restrict_self"])
    SystemCallErrorNumber = 1
    ProtectProc = "invisible"
    RestrictAddressFamilies = (true, ["AF_UNIX", "AF_INET", "AF_INET6", "AF_NETLINK", "AF_VSOCK"])
    "#);
}

#[test]
fn non_restarting_unit_has_no_start_limit() {
    let once = TransientUnit { restart: RestartPolicy::Never, ..unit() };
    let all = text(&settings(&once).unwrap());
    assert!(all.contains("Restart = \"no\"\nRemainAfterExit = true"), "{all}");
    assert!(all.contains("CollectMode = \"inactive\"\n"), "{all}");
    assert!(!all.contains("StartLimit"), "{all}");
}

#[test]
fn unit_without_program_is_rejected() {
    let empty = TransientUnit { argv: Vec::new(), ..unit() };
    assert_eq!(settings(&empty), Err(BadUnit::NoProgram));
}

#[test]
fn runtime_directory_outside_run_is_rejected() {
    for directory in ["/run", "/run/", "/run//a", "/run/a/../../etc", "/var/run/a", "run/a", "/run/a/"] {
        let elsewhere = TransientUnit { runtime_directory: directory.to_owned(), ..unit() };
        assert_eq!(settings(&elsewhere), Err(BadUnit::RuntimeDirectory(directory.to_owned())));
    }
}

#[test]
fn unbound_unit_has_no_dependencies() {
    let free = text(&settings(&TransientUnit { bound_to: None, ..unit() }).unwrap());
    assert!(!free.contains("BindsTo") && !free.contains("After ="), "{free}");
}
