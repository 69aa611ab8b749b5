//! Builds the transient systemd unit that runs one generation of a VM.

use std::collections::BTreeMap;

use blixard_types::lease_watchdog::{ENV_LEASE, LeaseName, StartUnder};
use blixard_types::spec::{
    Account, ENV_AGENT, ENV_IDENTITY, Identity, Interface, InterfaceKind, KvmUse, OnPartition, VmKind,
};
use blixard_types::unit::{
    DRAIN_UNIT, LEASE_UNIT, RunUnitName, StopUnitName, tenant_keep_slice, tenant_slice,
};
use blixard_types::{Epoch, Spec, VmId};

use crate::fencing::assignment::RunIntent;
use crate::host::images::shared_paths;
use crate::ports::networks::Tap;
use crate::ports::units::{GracefulStop, ObservedUnit, Readiness, RestartPolicy, TransientUnit, UnitState};

pub use crate::host::paths::HostLayout;

/// Environment variable: the VM, as `tenant/name`.
pub const ENV_VM: &str = "BLIXARD_VM";
/// Environment variable: the running generation.
pub const ENV_GENERATION: &str = "BLIXARD_GENERATION";
/// Environment variable: the epoch (placement number) that the VM was started for.
pub const ENV_EPOCH: &str = "BLIXARD_EPOCH";
/// Environment variable: the directory for sockets, which is empty at each start.
pub const ENV_RUNTIME_DIR: &str = "BLIXARD_RUNTIME_DIR";
/// Environment variable: the directory for data that persists across starts.
pub const ENV_STATE_DIR: &str = "BLIXARD_STATE_DIR";
/// Environment variable: the directory of the VM's credentials. Unset if it has none.
pub const ENV_CREDENTIALS_DIR: &str = "BLIXARD_CREDENTIALS_DIR";

/// Where a VM's start script finds its credentials (secret files). Each VM sees its own at this same path, so the path
/// can be fixed at build time.
pub const CREDENTIALS_DIR: &str = "/run/blixard-credentials";

/// Where a VM with an identity disk finds its runtime directory, which contains the disk. Like [`CREDENTIALS_DIR`], the
/// path is the same for all VMs.
pub const IDENTITY_DIR: &str = "/run/blixard-vm";

/// Environment variable: the program that asks the guest to shut down. Unset if there is none.
pub const ENV_SHUTDOWN: &str = "BLIXARD_SHUTDOWN";
/// Environment variable: the shutdown timeout in milliseconds.
pub const ENV_STOP_TIMEOUT: &str = "BLIXARD_STOP_TIMEOUT_MS";
/// Environment variable: the unit's account, as `user:group`. Units that predate per-VM accounts lack it and run as
/// root.
pub const ENV_ACCOUNT: &str = "BLIXARD_ACCOUNT";
/// Environment variable: set if the VM keeps running when its host is cut off from the cluster.
pub const ENV_KEPT: &str = "BLIXARD_KEPT";
/// Environment variable: the hypervisor's PID, for the shutdown program.
pub const ENV_MAIN_PID: &str = "MAINPID";
/// The prefix of all Blixard environment variables.
pub const ENV_PREFIX: &str = "BLIXARD_";

/// The program that asks a guest to shut down, relative to the store path of the VM's runner package.
pub const SHUTDOWN_PROGRAM: &str = "bin/microvm-shutdown";
/// The program that starts a VM, relative to the store path of the VM's runner package.
pub const RUN_PROGRAM: &str = "bin/microvm-run";

/// Stop timeout of a VM's systemd unit that does not depend on the host's lease. A stop is a SIGKILL, and the time goes
/// into the kernel freeing the guest's memory, at about 0.2 s per GiB.
const STOP_TIMEOUT_MS: u64 = 20_000;
/// How long systemd may take to execute the start program of a VM that sends no readiness notification.
const EXEC_TIMEOUT_MS: u64 = 90_000;
/// Limit for a hypervisor's threads and processes: a few per vCPU and per disk, plus QEMU's pool of 64.
const TASKS_MAX: u64 = 1024;
/// The systemd CPU quota that equals one full CPU, in microseconds per second.
const ONE_CPU_US: u64 = 1_000_000;
/// CPUs added to a VM's CPU quota for the hypervisor's own work: disks, network and console.
const OVERHEAD_CPUS: u64 = 1;
/// systemd's default CPU weight, applied per vCPU. Units with limits share CPUs by weight and not by thread, so with
/// equal weights a VM with many vCPUs would get no more than a VM with one.
const CPU_WEIGHT: u64 = 100;
/// The largest `CPUWeight=` that systemd accepts.
const CPU_WEIGHT_MAX: u64 = 10_000;

/// The host lease that a VM's systemd unit depends on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnitLease {
    pub name: LeaseName,
    /// The grace period (G): the time that the kernel may take to kill the VM after the lease expires.
    pub grace_ms: u64,
}

/// Builds the systemd unit that runs one generation of a VM for one placement (epoch). The unit stops with the host's
/// lease, unless the VM is set to keep running in a network partition.
#[must_use]
pub fn run_unit(
    vm: &VmId,
    epoch: Epoch,
    run: &RunIntent,
    layout: &HostLayout,
    lease: Option<&UnitLease>,
) -> TransientUnit {
    let spec = &run.spec;
    let kept = spec.placement.on_partition == OnPartition::Keep;
    let lease = lease.filter(|_| !kept);
    let vcpus = u64::from(spec.resources.vcpus);
    let (working_directory, runtime_directory) = (layout.vm_state_dir(vm), layout.vm_runtime_dir(vm));
    TransientUnit {
        name: RunUnitName::of(vm),
        description: format!("Blixard VM {vm}, generation {}", run.generation),
        slice: slice(vm, kept),
        account: spec.account.clone(),
        argv: argv(vm, epoch, run, layout, lease),
        environment: environment(vm, epoch, run, layout, lease),
        working_directory,
        runtime_directory,
        readiness: if spec.notify { Readiness::Notified } else { Readiness::Executed },
        start_timeout_ms: if spec.notify { spec.health.deadline_ms } else { EXEC_TIMEOUT_MS },
        stop_timeout_ms: lease.map_or(STOP_TIMEOUT_MS, |lease| lease.grace_ms),
        restart: restart(spec, lease.is_some()),
        memory_max: (spec.resources.memory_mib + spec.resources.overhead_mib) << 20,
        tasks_max: TASKS_MAX,
        cpu_quota: (vcpus + OVERHEAD_CPUS) * ONE_CPU_US,
        cpu_weight: (vcpus * CPU_WEIGHT).min(CPU_WEIGHT_MAX),
        devices: devices(spec).into_iter().chain(shared_devices(run, layout)).collect(),
        writable: shared_paths(run, layout),
        credentials: layout.credentials(vm, spec),
        bound_to: lease.map(|_| LEASE_UNIT),
        before: DRAIN_UNIT,
        files: None,
        tap_removals: Vec::new(),
    }
}

fn slice(vm: &VmId, kept: bool) -> String {
    if kept { tenant_keep_slice(vm.tenant()) } else { tenant_slice(vm.tenant()) }
}

/// Builds the command line of a VM's unit. A guard (`blixard-lease run`) first checks that the VM may still start,
/// because a start can execute long after it was decided, when the VM's placement (epoch) or the host's lease has
/// ended. The guard runs inside the unit that is stopped with the epoch, and inside the cgroup that is killed with the
/// lease.
fn argv(
    vm: &VmId,
    epoch: Epoch,
    run: &RunIntent,
    layout: &HostLayout,
    lease: Option<&UnitLease>,
) -> Vec<String> {
    let kept = run.spec.placement.on_partition == OnPartition::Keep;
    let under = match lease {
        _ if kept => StartUnder::Kept,
        Some(lease) => StartUnder::Lease(lease.name.clone()),
        None => StartUnder::Alone,
    };
    let runner = format!("{}/{RUN_PROGRAM}", run.closure.root);
    let guard = [layout.lease_program.clone(), "run".to_owned(), under.to_string()];
    guard.into_iter().chain([layout.epoch_mark(vm), epoch.to_string(), runner]).collect()
}

/// Builds the environment of a VM's systemd unit. The variables also record how the unit was started, so that a
/// restarted daemon can adopt the unit and stop it with the settings of the generation that it runs.
fn environment(
    vm: &VmId,
    epoch: Epoch,
    run: &RunIntent,
    layout: &HostLayout,
    lease: Option<&UnitLease>,
) -> BTreeMap<String, String> {
    let mut variables = vec![
        (ENV_VM, vm.to_string()),
        (ENV_GENERATION, run.generation.to_string()),
        (ENV_EPOCH, epoch.to_string()),
        (ENV_RUNTIME_DIR, layout.vm_runtime_dir(vm)),
        (ENV_STATE_DIR, layout.vm_state_dir(vm)),
    ];
    if !run.spec.credentials.is_empty() {
        variables.push((ENV_CREDENTIALS_DIR, CREDENTIALS_DIR.to_owned()));
    }
    if let Some(lease) = lease {
        variables.push((ENV_LEASE, lease.name.0.clone()));
    }
    if run.spec.placement.on_partition == OnPartition::Keep {
        variables.push((ENV_KEPT, "1".to_owned()));
    }
    if let Some(Account { user, group }) = &run.spec.account {
        variables.push((ENV_ACCOUNT, format!("{user}:{group}")));
    }
    if let Some(agent) = &run.spec.agent {
        variables.push((ENV_AGENT, agent.to_string()));
    }
    if let Some(identity) = &run.spec.identity {
        variables.push((ENV_IDENTITY, identity_values(vm, identity)));
    }
    if run.spec.can_shutdown {
        variables.push((ENV_SHUTDOWN, format!("{}/{SHUTDOWN_PROGRAM}", run.closure.root)));
        variables.push((ENV_STOP_TIMEOUT, run.spec.stop_timeout_ms.to_string()));
    }
    variables.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// The non-secret credentials on a VM's identity disk. Values must not contain whitespace.
fn identity_values(vm: &VmId, identity: &Identity) -> String {
    let values =
        [("system.hostname", identity.host_name_of(vm)), ("system.machine_id", identity.machine_id_of(vm))];
    values.map(|(name, value)| format!("{name}={value}")).join(" ")
}

/// How to shut down a unit's guest gracefully. `None` if nothing runs or the unit does not support it.
#[must_use]
pub fn graceful_stop(unit: &ObservedUnit) -> Option<GracefulStop> {
    if !matches!(unit.state, UnitState::Active | UnitState::Activating) {
        return None;
    }
    let variable = |name: &str| unit.environment.get(name).cloned();
    let main_pid = unit.main_pid?;
    let mut environment = unit.environment.clone();
    environment.insert(ENV_MAIN_PID.to_owned(), main_pid.to_string());
    Some(GracefulStop {
        run: RunUnitName::of(&unit.vm),
        name: StopUnitName::of(&unit.vm),
        slice: slice(&unit.vm, unit.environment.contains_key(ENV_KEPT)),
        account: variable(ENV_ACCOUNT).map(account).transpose().ok()?,
        program: variable(ENV_SHUTDOWN)?,
        working_directory: variable(ENV_STATE_DIR)?,
        runtime_directory: variable(ENV_RUNTIME_DIR)?,
        environment,
        main_pid,
        timeout_ms: variable(ENV_STOP_TIMEOUT)?.parse().ok()?,
    })
}

/// Parses a Unix account from the `user:group` format that [`environment`] writes.
fn account(text: String) -> Result<Account, String> {
    match text.split_once(':') {
        Some((user, group)) => Ok(Account { user: user.to_owned(), group: group.to_owned() }),
        None => Err(text),
    }
}

/// The tap interfaces that a VM with this spec opens. They use the host's default bridge unless they name another.
#[must_use]
pub fn taps(spec: &Spec, bridge: Option<&str>) -> Vec<Tap> {
    let tap = |interface: &Interface| Tap {
        id: interface.id.clone(),
        account: spec.account.clone(),
        multi_queue: interface.multi_queue,
        bridge: interface.bridge.clone().or_else(|| bridge.map(str::to_owned)),
    };
    spec.interfaces.iter().filter(|interface| interface.kind == InterfaceKind::Tap).map(tap).collect()
}

/// Minimum delay before systemd restarts a VM that depends on the host's lease. A VM that was killed at lease expiry
/// must not restart before systemd has stopped its unit.
const LEASED_DELAY_MS: u64 = 1000;

fn restart(spec: &Spec, leased: bool) -> RestartPolicy {
    match spec.kind {
        VmKind::Service => RestartPolicy::Always {
            delay_ms: spec.restart.delay_ms.max(if leased { LEASED_DELAY_MS } else { 0 }),
            burst: spec.restart.burst,
            within_ms: spec.restart.within_ms,
        },
        VmKind::Task => RestartPolicy::Never,
    }
}

/// The paths of the VM's shared volumes that are block devices.
fn shared_devices(run: &RunIntent, layout: &HostLayout) -> Vec<String> {
    shared_paths(run, layout).into_iter().filter(|path| path.starts_with("/dev/")).collect()
}

fn devices(spec: &Spec) -> Vec<String> {
    let on_host = |kind| matches!(kind, InterfaceKind::Tap | InterfaceKind::Macvtap);
    let networked = spec.interfaces.iter().any(|interface| on_host(interface.kind));
    let wanted = [
        (spec.kvm != KvmUse::Unused, "/dev/kvm"),
        (networked, "/dev/net/tun"),
        (networked, "/dev/vhost-net"),
        (spec.vsock_cid.is_some(), "/dev/vhost-vsock"),
    ];
    wanted.iter().filter(|(needed, _)| *needed).map(|(_, device)| (*device).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use blixard_types::{GenerationNumber, Manifest, PathRecord, Sha256Hash, StorePath};

    use super::*;
    use crate::ports::units::Credential;

    fn intent(spec: Spec) -> RunIntent {
        let root: StorePath = "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-runner".parse().unwrap();
        let nar_hash = Sha256Hash::of(b"runner");
        let record = PathRecord { path: root.clone(), nar_hash, nar_size: 1, references: [].into() };
        let closure = Manifest::new(root, vec![record]).unwrap().closure_ref().unwrap();
        RunIntent { generation: GenerationNumber(3), closure, spec, sources: vec![], volumes: [].into() }
    }

    #[test]
    fn unit_uses_tenant_slice_and_records_placement() {
        let unit = run_unit(
            &"a-b/web".parse().unwrap(),
            Epoch(2),
            &intent(Spec::minimal(1, 128)),
            &HostLayout::default(),
            None,
        );
        insta::assert_debug_snapshot!(unit, @r#"
        TransientUnit {
            name: RunUnitName(
                "blixard-vm-a\\x2db-web-run.service",
            ),
            description: "Blixard VM a-b/web, generation 3",
            slice: "blixard-a\\x2db.slice",
            account: None,
            argv: [
                "/usr/local/bin/blixard-lease",
                "run",
                "alone",
                "/run/blixard-epochs/blixard-vm-a\\x2db-web-run.service",
                "2",
                "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-runner/bin/microvm-run",
            ],
            environment: {
                "BLIXARD_EPOCH": "2",
                "BLIXARD_GENERATION": "3",
                "BLIXARD_RUNTIME_DIR": "/run/blixard-vms/a-b/web",
                "BLIXARD_STATE_DIR": "/var/lib/blixard/vms/a-b/web",
                "BLIXARD_VM": "a-b/web",
            },
            working_directory: "/var/lib/blixard/vms/a-b/web",
            runtime_directory: "/run/blixard-vms/a-b/web",
            readiness: Executed,
            start_timeout_ms: 90000,
            stop_timeout_ms: 20000,
            restart: Always {
                delay_ms: 1000,
                burst: 5,
                within_ms: 120000,
            },
            memory_max: 402653184,
            tasks_max: 1024,
            cpu_quota: 2000000,
            cpu_weight: 100,
            devices: [
                "/dev/kvm",
            ],
            writable: [],
            credentials: [],
            bound_to: None,
            before: "blixard-drain.service",
            files: None,
            tap_removals: [],
        }
        "#);
    }

    #[test]
    fn credentials_come_from_tenant_directory() {
        let mut spec = Spec::minimal(1, 128);
        spec.credentials = [("key".to_owned(), "web/key".to_owned())].into();
        let unit =
            run_unit(&"shop/web".parse().unwrap(), Epoch(1), &intent(spec), &HostLayout::default(), None);
        let file = "/etc/blixard/credentials/shop/web/key".to_owned();
        assert_eq!(unit.credentials, [Credential { name: "key".to_owned(), file }]);
        assert_eq!(unit.environment.get(ENV_CREDENTIALS_DIR).unwrap(), "/run/blixard-credentials");
    }

    #[test]
    fn unit_records_guest_agent() {
        let mut spec = Spec::minimal(1, 128);
        spec.agent = Some("vsock:notify.vsock".parse().unwrap());
        let unit = run_unit(&"web".parse().unwrap(), Epoch(1), &intent(spec), &HostLayout::default(), None);
        assert_eq!(unit.environment.get(ENV_AGENT).unwrap(), "vsock:notify.vsock");
    }

    #[test]
    fn unit_records_identity_values() {
        let spec = Spec { identity: Some(Identity::default()), ..Spec::minimal(1, 128) };
        let vm = "shop/web".parse().unwrap();
        let unit = run_unit(&vm, Epoch(1), &intent(spec), &HostLayout::default(), None);
        let expected = "system.hostname=web system.machine_id=9a74b79870f34406ab4a4aaaa2145d64";
        assert_eq!(unit.environment.get(ENV_IDENTITY).unwrap(), expected);
    }

    #[test]
    fn only_fenced_vm_is_bound_to_lease() {
        let (vm, layout): (VmId, _) = ("web".parse().unwrap(), HostLayout::default());
        let lease = UnitLease { name: LeaseName("7-1".to_owned()), grace_ms: 1000 };
        let mut spec = Spec::minimal(1, 128);
        let unit = run_unit(&vm, Epoch(1), &intent(spec.clone()), &layout, Some(&lease));
        let runner = "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-runner/bin/microvm-run";
        let mark = "/run/blixard-epochs/blixard-vm-default-web-run.service";
        let guard = "/usr/local/bin/blixard-lease";
        assert_eq!(unit.argv, [guard, "run", "lease=7-1", mark, "1", runner]);
        assert_eq!(unit.environment.get(ENV_LEASE).unwrap(), "7-1");
        assert_eq!((unit.bound_to, unit.stop_timeout_ms), (Some("blixard-lease.service"), 1000));
        spec.placement.on_partition = OnPartition::Keep;
        let kept = run_unit(&vm, Epoch(1), &intent(spec), &layout, Some(&lease));
        assert_eq!(kept.argv, [guard, "run", "kept", mark, "1", runner]);
        assert_eq!(kept.bound_to, None);
        assert!(kept.environment.contains_key(ENV_KEPT) && !kept.environment.contains_key(ENV_LEASE));
    }

    #[test]
    fn unit_environment_describes_graceful_stop() {
        let mut spec = Spec::minimal(1, 128);
        (spec.can_shutdown, spec.stop_timeout_ms) = (true, 7000);
        let (vm, layout): (VmId, _) = ("a-b/web".parse().unwrap(), HostLayout::default());
        let unit = run_unit(&vm, Epoch(2), &intent(spec.clone()), &layout, None);
        let observed = |unit: TransientUnit| ObservedUnit {
            vm: vm.clone(),
            epoch: Some(Epoch(2)),
            generation: Some(GenerationNumber(3)),
            state: UnitState::Active,
            last_exit: None,
            restarts: 0,
            main_pid: Some(41),
            environment: unit.environment,
        };
        let ask = graceful_stop(&observed(unit.clone())).unwrap();
        assert_eq!(ask.program, "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-runner/bin/microvm-shutdown");
        assert_eq!((ask.run, ask.name.as_str()), (unit.name, r"blixard-vm-a\x2db-web-stop.service"));
        assert_eq!((ask.slice, ask.timeout_ms, ask.main_pid), (unit.slice, 7000, 41));
        assert_eq!(ask.working_directory, unit.working_directory);
        assert_eq!(ask.runtime_directory, unit.runtime_directory);
        let mut expected = unit.environment;
        expected.insert("MAINPID".to_owned(), "41".to_owned());
        assert_eq!(ask.environment, expected);
        spec.can_shutdown = false;
        assert_eq!(graceful_stop(&observed(run_unit(&vm, Epoch(2), &intent(spec), &layout, None))), None);
    }

    #[test]
    fn graceful_stop_uses_recorded_account() {
        let mut spec = Spec::minimal(1, 128);
        let account = Account { user: "microvm".to_owned(), group: "kvm".to_owned() };
        (spec.can_shutdown, spec.account) = (true, Some(account.clone()));
        let vm: VmId = "web".parse().unwrap();
        let unit = run_unit(&vm, Epoch(2), &intent(spec), &HostLayout::default(), None);
        assert_eq!(unit.account, Some(account.clone()));
        let mut observed = ObservedUnit {
            vm,
            epoch: Some(Epoch(2)),
            generation: Some(GenerationNumber(3)),
            state: UnitState::Active,
            last_exit: None,
            restarts: 0,
            main_pid: Some(41),
            environment: unit.environment,
        };
        assert_eq!(graceful_stop(&observed).unwrap().account, Some(account));
        // Skipping the graceful stop is better than running it as root.
        observed.environment.insert(ENV_ACCOUNT.to_owned(), "nonsense".to_owned());
        assert_eq!(graceful_stop(&observed), None);
    }

    #[test]
    fn taps_use_own_or_default_bridge_and_account() {
        let mut spec = Spec::minimal(2, 128);
        spec.account = Some(Account { user: "microvm".to_owned(), group: "kvm".to_owned() });
        let interface = |kind, id: &str, bridge: Option<&str>| Interface {
            kind,
            id: id.to_owned(),
            mac: "02:00:00:00:00:01".to_owned(),
            bridge: bridge.map(str::to_owned),
            multi_queue: true,
        };
        spec.interfaces = vec![
            interface(InterfaceKind::Tap, "vm-a", None),
            interface(InterfaceKind::User, "qemu", None),
            interface(InterfaceKind::Tap, "vm-b", Some("br1")),
        ];
        let tap = |id: &str, bridge: Option<&str>| Tap {
            id: id.to_owned(),
            account: spec.account.clone(),
            multi_queue: true,
            bridge: bridge.map(str::to_owned),
        };
        assert_eq!(taps(&spec, Some("br0")), [tap("vm-a", Some("br0")), tap("vm-b", Some("br1"))]);
        assert_eq!(taps(&spec, None), [tap("vm-a", None), tap("vm-b", Some("br1"))]);
    }

    #[test]
    fn keep_vm_runs_outside_fenced_slice() {
        let mut spec = Spec::minimal(1, 128);
        spec.placement.on_partition = OnPartition::Keep;
        let unit = run_unit(&"web".parse().unwrap(), Epoch(1), &intent(spec), &HostLayout::default(), None);
        assert_eq!(unit.slice, "blixardkeep-default.slice");
    }

    #[test]
    fn vm_runtime_directory_is_outside_daemon_directory() {
        let layout = HostLayout::default();
        assert!(!layout.vm_runtime_dir(&"web".parse().unwrap()).starts_with("/run/blixard/"));
    }
}
