//! Builds the transient systemd unit that runs one generation of a VM.

use std::collections::BTreeMap;

use blixard_model::definition::{
    Account, ENV_AGENT, ENV_ARGUMENTS, ENV_IDENTITY, Identity, Interface, InterfaceKind, KvmUse, OnPartition,
    Storage, VmKind, encode_arguments,
};
use blixard_model::lease_watchdog::{ENV_LEASE, ENV_RESERVED, ENV_SWITCH_RECORD, LeaseName, StartUnder};
use blixard_model::unit::{
    DRAIN_UNIT, LEASE_UNIT, RunUnitName, StopUnitName, tenant_keep_slice, tenant_slice,
};
use blixard_model::{Definition, Epoch, VmId};

use crate::fencing::assignment::RunIntent;
use crate::host::attach;
use crate::host::images::shared_paths;
pub use crate::host::paths::HostLayout;
use crate::network::{has_tap, hypervisor};
use crate::ports::taps::Tap;
use crate::ports::units::{GracefulStop, ObservedUnit, Readiness, RestartPolicy, TransientUnit};

/// Environment variable: the VM, as `tenant/name`.
pub const ENV_VM: &str = "BLIXARD_VM";
/// Environment variable: the running generation.
pub const ENV_GENERATION: &str = "BLIXARD_GENERATION";
/// Environment variable: the epoch that the VM was started for.
pub const ENV_EPOCH: &str = "BLIXARD_EPOCH";
/// Environment variable: the directory for sockets, which is empty at each start.
pub const ENV_RUNTIME_DIR: &str = "BLIXARD_RUNTIME_DIR";
/// Environment variable: the directory for data that persists across starts.
pub const ENV_STATE_DIR: &str = "BLIXARD_STATE_DIR";
/// Environment variable: the directory of the VM's credentials. Unset if it has none.
pub const ENV_CREDENTIALS_DIR: &str = "BLIXARD_CREDENTIALS_DIR";

/// Environment variable: the volumes of a VM with the guest agent, as `name=label` pairs separated by spaces.
pub const ENV_VOLUMES: &str = "BLIXARD_VOLUMES";

/// Where a VM's start script finds its credentials (secret files). Each VM sees its own at this same path, so the path
/// can be fixed at build time.
pub const CREDENTIALS_DIR: &str = "/run/blixard-credentials";

/// Where a VM with an identity disk finds its runtime directory, which contains the disk. Like [`CREDENTIALS_DIR`], the
/// path is the same for all VMs.
pub const IDENTITY_DIR: &str = "/run/blixard-vm";

/// Environment variable: the host's directory that a VM with RBD volumes sees as [`RBD_DIR`].
pub const ENV_RBD: &str = "BLIXARD_RBD";
/// Has the socket `nbd.sock`, with an export for each RBD volume.
pub const RBD_DIR: &str = "/run/blixard-rbd";

/// Environment variable: the program that asks the guest to shut down. Unset if there is none.
pub const ENV_SHUTDOWN: &str = "BLIXARD_SHUTDOWN";
/// Environment variable: the shutdown timeout in milliseconds.
pub const ENV_STOP_TIMEOUT: &str = "BLIXARD_STOP_TIMEOUT_MS";
/// Environment variable: the unit's account, as `user:group`. Units that predate per-VM accounts lack it and run as
/// root.
pub const ENV_ACCOUNT: &str = "BLIXARD_ACCOUNT";
/// Environment variable: set if the VM keeps running when its host is cut off from the cluster.
pub const ENV_KEPT: &str = "BLIXARD_KEPT";
/// Environment variable: the guest can switch to the generations that have this key.
pub const ENV_BOOT_KEY: &str = "BLIXARD_BOOT_KEY";
/// Environment variable: the read-only disk to which the host appends the images of a switch.
const ENV_SWITCH_DRIVE: &str = "BLIXARD_SWITCH_DRIVE";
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
pub fn run_unit(
    vm: &VmId,
    epoch: Epoch,
    run: &RunIntent,
    layout: &HostLayout,
    lease: Option<&UnitLease>,
) -> TransientUnit {
    let spec = &run.spec;
    let kept = spec.placement.on_partition == OnPartition::Keep;
    let lease = if kept { None } else { lease };
    let vcpus = u64::from(spec.resources.vcpus);
    let working_directory = layout.vm_state_dir(vm);
    let runtime_directory = layout.vm_runtime_dir(vm);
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
        namespace: None,
        outbound_table: hypervisor::table(vm, spec, &control_group(vm, kept)),
    }
}

/// Turns a VM's unit into that of a reserved epoch. Its runner waits for the guest's memory, and has no network.
pub fn reserved(mut unit: TransientUnit, vm: &VmId, run: &RunIntent, layout: &HostLayout) -> TransientUnit {
    unit.environment.insert(ENV_RESERVED.to_owned(), layout.activation_mark(vm));
    if let Some(namespace) = &mut unit.namespace {
        let connection = attach::connection(run.network, &run.spec);
        namespace.setup.retain(|command| !connection.contains(command));
    }
    unit
}

/// The cgroup of a VM's run unit, below the root.
fn control_group(vm: &VmId, kept: bool) -> String {
    let slice = slice(vm, kept);
    let parent = slice.split('-').next().unwrap_or_default();
    format!("{parent}.slice/{slice}/{}", RunUnitName::of(vm))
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
    if !run.spec.credentials.is_empty() || run.spec.has_secret_keys() {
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
        let pair = |volume: Storage<'_>| format!("{}={}", volume.name, volume.label.unwrap_or_default());
        let pairs: Vec<String> =
            run.spec.storage().filter(|volume| !volume.backing.is_directory()).map(pair).collect();
        variables.extend((!pairs.is_empty()).then(|| (ENV_VOLUMES, pairs.join(" "))));
    }
    if let Some(identity) = &run.spec.identity {
        variables.push((ENV_IDENTITY, identity_values(vm, identity, run)));
    }
    if run.volumes.values().any(|volume| volume.rbd.is_some()) {
        variables.push((ENV_RBD, layout.rbd_dir(vm)));
    }
    if let Some(order) = run.orders.switch.as_ref() {
        variables.extend([
            (ENV_BOOT_KEY, order.boot_key.clone()),
            (ENV_SWITCH_RECORD, layout.switch_record(vm)),
            (ENV_SWITCH_DRIVE, layout.switch_drive(vm)),
        ]);
    }
    if let Some(arguments) = &run.spec.arguments {
        variables.push((ENV_ARGUMENTS, encode_arguments(arguments)));
    }
    if run.spec.can_shutdown {
        variables.push((ENV_SHUTDOWN, format!("{}/{SHUTDOWN_PROGRAM}", run.closure.root)));
        variables.push((ENV_STOP_TIMEOUT, run.spec.stop_timeout().to_string()));
    }
    variables.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// The non-secret credentials on a VM's identity disk. Values must not contain whitespace.
fn identity_values(vm: &VmId, identity: &Identity, run: &RunIntent) -> String {
    let values =
        [("system.hostname", identity.host_name_of(vm)), ("system.machine_id", identity.machine_id_of(vm))];
    let values = values
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .chain(attach::identity_values(vm, &run.spec, run.network));
    values.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}

/// How to shut down a unit's guest gracefully. `None` if nothing runs or the unit does not support it.
pub fn graceful_stop(unit: &ObservedUnit) -> Option<GracefulStop> {
    if !unit.is_up() {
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

/// The taps and macvtaps that a VM with this spec opens. Taps use the host's default bridge unless they name another.
pub fn taps(spec: &Definition, bridge: Option<&str>) -> Vec<Tap> {
    let tap = |interface: &Interface| Tap {
        id: interface.id.clone(),
        account: spec.account.clone(),
        multi_queue: interface.multi_queue,
        bridge: match interface.macvtap {
            Some(_) => None,
            None => interface.bridge.as_deref().or(bridge).map(str::to_owned),
        },
        macvtap: interface.macvtap.clone().map(|macvtap| (macvtap, interface.mac.clone())),
    };
    // A VM with a namespace has its taps there.
    if has_tap(spec) { Vec::new() } else { spec.host_interfaces().map(tap).collect() }
}

/// Minimum delay before systemd restarts a VM that depends on the host's lease. A VM that was killed at lease expiry
/// must not restart before systemd has stopped its unit.
const LEASED_DELAY_MS: u64 = 1000;

fn restart(spec: &Definition, leased: bool) -> RestartPolicy {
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

fn devices(spec: &Definition) -> Vec<String> {
    let on_host = |kind| matches!(kind, InterfaceKind::Tap | InterfaceKind::Macvtap);
    let networked = has_tap(spec) || spec.interfaces.iter().any(|interface| on_host(interface.kind));
    let wanted = [
        (spec.kvm != KvmUse::Unused, "/dev/kvm"),
        (networked, "/dev/net/tun"),
        (networked, "/dev/vhost-net"),
        // A macvtap's device number is not known in advance. The file's owner keeps other accounts out.
        (spec.has_macvtap(), "char-macvtap"),
        (spec.vsock_cid.is_some(), "/dev/vhost-vsock"),
    ];
    wanted.iter().filter(|(needed, _)| *needed).map(|(_, device)| (*device).to_owned()).collect()
}

#[cfg(test)]
mod tests;
