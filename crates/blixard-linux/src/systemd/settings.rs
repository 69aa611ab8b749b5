//! The `StartTransientUnit` properties of a [`TransientUnit`], including the sandbox that every unit gets.
//!
//! See systemd.exec(5), systemd.service(5), systemd.kill(5) and systemd.resource-control(5).

use std::collections::BTreeMap;

use blixard_core::host::shares::{ENV_SHARES, SHARES_DIR};
use blixard_core::host::unit::{ENV_RBD, IDENTITY_DIR, RBD_DIR};
use blixard_core::ports::units::{GracefulStop, Readiness, RestartPolicy, TransientUnit};
use blixard_model::definition::{Account, ENV_IDENTITY};
use blixard_model::lease_watchdog::EXIT_STOPPED;
use zbus::zvariant::Value;

use super::hardening::{Allowed, baseline, unprivileged};

/// One property of a systemd unit: its name and its value.
pub(crate) type Setting = (&'static str, Value<'static>);

/// The signal that stops a VM's unit. The unit is also stopped when the host's lease expires, so the VM must die
/// immediately. A graceful shutdown is requested separately, beforehand.
const SIGKILL: i32 = 9;

/// Memory limit of the program that asks a guest to shut down, typically a shell with socat or curl.
const STOP_MEMORY_MAX: u64 = 256 << 20;

/// Maximum number of processes and threads of a VM's shutdown program.
const STOP_TASKS_MAX: u64 = 64;

/// The `PATH` of VM units. It lets the VMs' start scripts find `rm`, `mv`, `cat` and `sleep`, which systemd's default
/// `PATH` lacks on NixOS. The daemon's own `PATH` is unsuitable, because its store paths may be garbage-collected while
/// a VM runs.
pub const PATH: &str = "/run/current-system/sw/bin:/usr/sbin:/usr/bin:/sbin:/bin";

const ROOT: &str = "root";

/// The resource limit value that means no limit (`RLIM_INFINITY`).
const UNLIMITED: u64 = u64::MAX;

/// A unit definition cannot be converted to systemd's D-Bus properties.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadUnit {
    #[error("the systemd unit has no program")]
    NoProgram,
    /// The directory cannot be used as `RuntimeDirectory=`, which must be below `/run` and must not contain `..`.
    #[error("the runtime directory {0} is not below /run")]
    RuntimeDirectory(String),
}

/// All properties of a unit, in a fixed order.
pub(crate) fn settings(unit: &TransientUnit) -> Result<Vec<Setting>, BadUnit> {
    let mut all = program(unit)?;
    all.extend(directories(unit)?);
    all.extend(mounts(unit));
    all.extend(order(unit));
    all.extend(lifecycle(unit));
    all.extend(restart(unit.restart));
    if unit.restart != RestartPolicy::Never {
        // Each has a list of statuses and one of signals.
        let requested_exit = || Value::from((vec![i32::from(EXIT_STOPPED)], Vec::<i32>::new()));
        all.extend([("RestartPreventExitStatus", requested_exit()), ("SuccessExitStatus", requested_exit())]);
    }
    all.extend(limits(unit));
    all.extend(sandbox(unit.account.as_ref()));
    Ok(all)
}

/// Returns the properties of the oneshot unit that requests a guest's shutdown. It has the hypervisor's sandbox, and
/// uses the directories of the hypervisor's unit without removing them.
pub(crate) fn stop_settings(request: &GracefulStop) -> Vec<Setting> {
    let description = format!("Graceful shutdown of {}", request.run);
    let (slice, argv) = (request.slice.clone(), vec![request.program.clone()]);
    let mut all = execution(description, slice, &request.program, argv, &request.environment);
    all.extend(account(request.account.as_ref()));
    let writable = vec![request.working_directory.clone(), request.runtime_directory.clone()];
    all.extend([
        ("SyslogIdentifier", request.name.to_string().into()),
        ("WorkingDirectory", request.working_directory.clone().into()),
        ("ReadWritePaths", writable.into()),
        // Shares the hypervisor's private /tmp and /var/tmp, where its control socket may be.
        ("JoinsNamespaceOf", vec![request.run.to_string()].into()),
        ("Type", "oneshot".into()),
        ("CollectMode", "inactive-or-failed".into()),
        ("KillMode", "control-group".into()),
        ("KillSignal", SIGKILL.into()),
        ("SendSIGKILL", true.into()),
        ("TimeoutStartUSec", microseconds(request.timeout_ms).into()),
        ("MemoryMax", STOP_MEMORY_MAX.into()),
        ("TasksMax", STOP_TASKS_MAX.into()),
        ("DevicePolicy", "closed".into()),
    ]);
    all.extend(sandbox(request.account.as_ref()));
    all
}

fn program(unit: &TransientUnit) -> Result<Vec<Setting>, BadUnit> {
    let path = unit.argv.first().ok_or(BadUnit::NoProgram)?;
    let (description, slice) = (unit.description.clone(), unit.slice.clone());
    let mut all = execution(description, slice, path, unit.argv.clone(), &unit.environment);
    all.extend(account(unit.account.as_ref()));
    all.push(("SyslogIdentifier", unit.name.to_string().into()));
    Ok(all)
}

/// The unit settings that select the user. Without an account, the program runs as root in its sandbox.
fn account(account: Option<&Account>) -> Vec<Setting> {
    let Some(Account { user, group }) = account else { return Vec::new() };
    vec![("User", user.clone().into()), ("Group", group.clone().into())]
}

pub(crate) fn execution(
    description: String,
    slice: String,
    path: &str,
    argv: Vec<String>,
    environment: &BTreeMap<String, String>,
) -> Vec<Setting> {
    // Disable variable expansion, because systemd would otherwise replace `$NAME` in the command's arguments.
    let flags = vec!["no-env-expand".to_owned()];
    // If an environment variable is set twice, the last value wins, so the unit can override `PATH`.
    let variables = environment.iter().map(|(name, value)| format!("{name}={value}"));
    let environment: Vec<String> = std::iter::once(format!("PATH={PATH}")).chain(variables).collect();
    vec![
        ("Description", description.into()),
        ("Slice", slice.into()),
        ("ExecStartEx", vec![(path.to_owned(), argv, flags)].into()),
        ("Environment", environment.into()),
        ("StandardOutput", "journal".into()),
        ("StandardError", "journal".into()),
        // Ignore priority prefixes in the output. Otherwise a guest could print `<0>` to log at emergency priority,
        // which journald writes to all terminals.
        ("SyslogLevelPrefix", false.into()),
    ]
}

fn directories(unit: &TransientUnit) -> Result<Vec<Setting>, BadUnit> {
    let mut writable = vec![unit.working_directory.clone(), unit.runtime_directory.clone()];
    writable.extend(unit.writable.iter().cloned());
    Ok(vec![
        ("WorkingDirectory", unit.working_directory.clone().into()),
        ("RuntimeDirectory", vec![below_run(&unit.runtime_directory)?].into()),
        ("RuntimeDirectoryMode", 0o700_u32.into()),
        ("ReadWritePaths", writable.into()),
    ])
}

/// Mounts the directories of the identity disk, the RBD devices and the shares at the paths that are built into the
/// VM's runner.
fn mounts(unit: &TransientUnit) -> impl Iterator<Item = Setting> {
    let identity = unit.environment.contains_key(ENV_IDENTITY).then_some(&unit.runtime_directory);
    let mounts = [
        ("BindPaths", identity, IDENTITY_DIR),
        ("BindReadOnlyPaths", unit.environment.get(ENV_RBD), RBD_DIR),
        ("BindPaths", unit.environment.get(ENV_SHARES), SHARES_DIR),
    ];
    mounts.into_iter().filter_map(|(name, source, target)| -> Option<Setting> {
        // The source, the target, whether the source may be missing, and the mount flags.
        Some((name, vec![(source?.clone(), target.to_owned(), false, 0_u64)].into()))
    })
}

/// The part of a directory's path after `/run/`.
fn below_run(directory: &str) -> Result<String, BadUnit> {
    directory
        .strip_prefix("/run/")
        .filter(|rest| rest.split('/').all(|part| !matches!(part, "" | "." | "..")))
        .map(str::to_owned)
        .ok_or_else(|| BadUnit::RuntimeDirectory(directory.to_owned()))
}

/// The unit's dependencies on other units. With `BindsTo`, the unit stops with the other unit and is not restarted
/// (systemd.unit(5)).
pub(crate) fn order(unit: &TransientUnit) -> Vec<Setting> {
    let list = |unit: &str| Value::from(vec![unit.to_owned()]);
    let bound = unit.bound_to.map(|other| [("BindsTo", list(other)), ("After", list(other))]);
    bound.into_iter().flatten().chain([("Before", list(unit.before))]).collect()
}

pub(crate) fn lifecycle(unit: &TransientUnit) -> Vec<Setting> {
    let mut settings = match unit.readiness {
        Readiness::Executed => vec![("Type", "exec".into())],
        Readiness::Notified => vec![("Type", "notify".into()), ("NotifyAccess", "all".into())],
    };
    // A failed unit that is never restarted stays loaded, so that the daemon can observe its result (systemd.unit(5)).
    let collect_mode = if unit.restart == RestartPolicy::Never { "inactive" } else { "inactive-or-failed" };
    settings.extend([
        ("CollectMode", collect_mode.into()),
        ("KillMode", "control-group".into()),
        ("KillSignal", SIGKILL.into()),
        ("SendSIGKILL", true.into()),
        ("TimeoutStartUSec", microseconds(unit.start_timeout_ms).into()),
        ("TimeoutStopUSec", microseconds(unit.stop_timeout_ms).into()),
    ]);
    settings
}

pub(crate) fn restart(policy: RestartPolicy) -> Vec<Setting> {
    match policy {
        // `RemainAfterExit` keeps a successful exit visible to a daemon that was not running at the time.
        RestartPolicy::Never => vec![("Restart", "no".into()), ("RemainAfterExit", true.into())],
        RestartPolicy::Always { delay_ms, burst, within_ms } => vec![
            ("Restart", "always".into()),
            ("RestartUSec", microseconds(delay_ms).into()),
            ("StartLimitBurst", burst.into()),
            ("StartLimitIntervalUSec", microseconds(within_ms).into()),
        ],
    }
}

fn limits(unit: &TransientUnit) -> Vec<Setting> {
    let devices: Vec<(String, String)> =
        unit.devices.iter().map(|device| (device.clone(), "rw".to_owned())).collect();
    let mut all = resources(unit);
    all.extend([
        // Allow unlimited locked memory, because a guest with PCI passthrough locks all of its memory. `MemoryMax`
        // still applies.
        ("LimitMEMLOCK", UNLIMITED.into()),
        // A hypervisor opens about ten files per disk and CPU. microvm.nix's units use the same limit.
        ("LimitNOFILE", (1_u64 << 20).into()),
        // The device policy `closed` allows null, zero, full, random, urandom, tty, ptmx and pts: what a console needs.
        ("DevicePolicy", "closed".into()),
        ("DeviceAllow", devices.into()),
    ]);
    all
}

/// The unit's resource limits. Each unit of a VM gets the VM's full limits. That includes virtiofsd, because it
/// performs the guest's file operations, and a page of guest memory is charged to the process that touches it first.
pub(crate) fn resources(unit: &TransientUnit) -> Vec<Setting> {
    vec![
        ("MemoryMax", unit.memory_max.into()),
        // The page cache of the VM's images counts against the limit, and would push the guest's memory into swap.
        ("MemorySwapMax", 0_u64.into()),
        ("TasksMax", unit.tasks_max.into()),
        // Enables the io controller, for the disk metrics.
        ("IOAccounting", true.into()),
        // The OOM killer must kill the whole VM, not a part of it.
        ("OOMPolicy", "kill".into()),
        // systemd ignores the two CPU settings below if the CPU controller is not delegated.
        ("CPUQuotaPerSecUSec", unit.cpu_quota.into()),
        ("CPUWeight", unit.cpu_weight.into()),
    ]
}

/// The sandbox of every VM program (systemd.exec(5)). Hypervisors need three exceptions: writable and executable memory
/// (no `MemoryDenyWriteExecute=`, for QEMU without KVM), the host's users (no `PrivateUsers=`, because they own taps
/// and directories), and the host's network (taps and forwarded ports).
fn sandbox(account: Option<&Account>) -> Vec<Setting> {
    let mut all = baseline(&[]);
    // Drop privileges only for non-root accounts. A VM start script that runs as root needs them to set up and then
    // switch users.
    if account.is_some_and(|account| account.user != ROOT) {
        all.extend(unprivileged(Allowed::default()));
        // For control sockets, forwarded ports and interface queries.
        let families = vec!["AF_UNIX", "AF_INET", "AF_INET6", "AF_NETLINK", "AF_VSOCK"];
        all.push(("RestrictAddressFamilies", (true, families).into()));
    }
    all
}

pub(crate) const fn microseconds(milliseconds: u64) -> u64 {
    milliseconds.saturating_mul(1000)
}

#[cfg(test)]
pub(super) mod tests;
