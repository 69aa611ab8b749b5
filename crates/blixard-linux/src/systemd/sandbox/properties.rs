//! The `StartTransientUnit` properties of a sandboxed program.
//!
//! See systemd.exec(5), systemd.service(5), systemd.kill(5) and systemd.resource-control(5).

use blixard_core::ports::sandbox::{Access, MountMode, Network, Privilege, SandboxedProgram, Service};
use zbus::zvariant::{Fd, Value};

use super::memory::MemoryController;
use super::streams::Ends;
use super::{SLICE, SandboxOptions};
use crate::systemd::credentials;
use crate::systemd::hardening::{Allowed, baseline, unprivileged};
use crate::systemd::settings::{Setting, microseconds};

const SIGKILL: i32 = 9;

/// Time allowed for all processes of a sandbox unit to exit after SIGKILL.
const STOP_TIMEOUT_MS: u64 = 10_000;

/// Nice value of sandboxed programs, which have a lower priority than the daemon and the VMs.
const NICE: i32 = 5;

/// The slice of background programs. Weights apply between siblings, so one in `SLICE` would compete with the VMs.
const ROOT_SLICE: &str = "-.slice";
const SCHED_IDLE: i32 = 5;
const IOPRIO_CLASS_IDLE: i32 = 3;

/// Creates the directory `$1` if it is missing, and gives it to the user `$2` if it is empty.
const CREATE_SCRIPT: &str = r#"[ -e "$1" ] || mkdir -m 700 "$1" || exit
for entry in "$1"/* "$1"/.[!.]*; do [ -e "$entry" ] && [ "$entry" != "$1/lost+found" ] && exit 0; done
chown "$2": "$1""#;

/// Returns all properties of a sandboxed program's unit in a fixed order, including the pipes' write ends.
pub(super) fn properties(
    unit: &str,
    program: &SandboxedProgram,
    options: &SandboxOptions,
    memory: MemoryController,
    ends: Ends,
) -> Vec<Setting> {
    let mut all = execution(unit, program);
    all.extend(files(program));
    all.extend([
        input(ends.stdin),
        ("StandardOutputFileDescriptor", Value::Fd(Fd::from(ends.stdout))),
        ("StandardErrorFileDescriptor", Value::Fd(Fd::from(ends.stderr))),
    ]);
    all.extend(lifecycle(program.limits.time_ms));
    all.extend(confinement(program, options, memory));
    all
}

/// Returns all properties of a service, which differs from a sandboxed program in its slice, priority and lifecycle.
pub(super) fn service_properties(
    Service { unit, slice, bound_to, before, program }: &Service,
    options: &SandboxOptions,
    memory: MemoryController,
    stdin: Option<std::os::fd::OwnedFd>,
) -> Vec<Setting> {
    let mut all = execution(unit, program);
    all.extend(files(program).into_iter().chain([input(stdin)]));
    all.extend(lifecycle(STOP_TIMEOUT_MS).into_iter().chain(confinement(program, options, memory)));
    all.retain(|(name, _)| !matches!(*name, "Slice" | "Type" | "AddRef" | "Nice"));
    let list = |unit: &str| Value::from(vec![unit.to_owned()]);
    all.extend(bound_to.iter().flat_map(|other| [("BindsTo", list(other)), ("After", list(other))]));
    all.extend([("Slice", slice.clone().into()), ("Type", "exec".into()), ("Before", list(before))]);
    all
}

fn input(stdin: Option<std::os::fd::OwnedFd>) -> Setting {
    stdin.map_or_else(
        || ("StandardInput", "null".into()),
        |fd| ("StandardInputFileDescriptor", Value::Fd(Fd::from(fd))),
    )
}

fn confinement(
    program: &SandboxedProgram,
    options: &SandboxOptions,
    memory: MemoryController,
) -> Vec<Setting> {
    let mut all = limits(program);
    if program.access.privilege == Privilege::Root {
        return all;
    }
    all.extend(program.access.is_background.then(idle_priority).into_iter().flatten());
    all.extend(memory.data_limit(program.limits.memory_max).map(|limit| ("LimitDATA", limit.into())));
    all.extend(identity(program, options));
    all.extend(network(program.network));
    all.extend(sandbox(&program.access, options));
    all.extend(mounts(&program.access, options));
    all
}

fn execution(unit: &str, program: &SandboxedProgram) -> Vec<Setting> {
    let path = program.argv.first().cloned().unwrap_or_default();
    // Disable variable expansion, because systemd would otherwise replace `$NAME` in the command's arguments.
    let flags = vec!["no-env-expand".to_owned()];
    let given = program.environment.iter().map(|(name, value)| format!("{name}={value}"));
    let copies = program.files.keys().map(|name| format!("{name}={}/{unit}/{name}", credentials::STORE));
    let environment: Vec<String> = given.chain(copies).collect();
    vec![
        ("Description", format!("Blixard sandbox: {}", program.purpose).into()),
        ("Slice", if program.access.is_background { ROOT_SLICE } else { SLICE }.into()),
        ("ExecStartEx", vec![(path, program.argv.clone(), flags)].into()),
        ("Environment", environment.into()),
    ]
}

/// The setting that passes files to a sandboxed program. systemd loads each file as a credential named after its
/// variable, visible only to this unit (systemd.exec(5), "Credentials").
fn files(program: &SandboxedProgram) -> Option<Setting> {
    let files = program.files.iter().map(|(name, file)| (name.clone(), file.display().to_string()));
    let files: Vec<(String, String)> = files.collect();
    (!files.is_empty()).then(|| ("LoadCredential", files.into()))
}

/// The unit's type and time limits. The start job of a `oneshot` ends with the program, and the daemon's reference to
/// the unit (`AddRef`) keeps the result readable afterwards.
fn lifecycle(time_ms: u64) -> Vec<Setting> {
    vec![
        ("Type", "oneshot".into()),
        ("AddRef", true.into()),
        ("CollectMode", "inactive-or-failed".into()),
        ("KillMode", "control-group".into()),
        ("KillSignal", SIGKILL.into()),
        ("SendSIGKILL", true.into()),
        ("TimeoutStartUSec", microseconds(time_ms).into()),
        ("TimeoutStopUSec", microseconds(STOP_TIMEOUT_MS).into()),
    ]
}

fn limits(program: &SandboxedProgram) -> Vec<Setting> {
    let memory_max = program.limits.memory_max;
    let writes_files = program.access.mounts.iter().any(|mount| mount.mode != MountMode::Read);
    vec![
        ("MemoryMax", memory_max.into()),
        ("MemorySwapMax", 0_u64.into()),
        ("OOMPolicy", "kill".into()),
        ("TasksMax", program.limits.tasks_max.into()),
        ("LimitFSIZE", if writes_files { u64::MAX } else { memory_max }.into()),
        ("LimitCORE", 0_u64.into()),
        ("Nice", NICE.into()),
    ]
}

fn idle_priority() -> [Setting; 4] {
    [
        ("CPUWeight", 1_u64.into()),
        ("IOWeight", 1_u64.into()),
        ("CPUSchedulingPolicy", SCHED_IDLE.into()),
        ("IOSchedulingClass", IOPRIO_CLASS_IDLE.into()),
    ]
}

fn mounts(access: &Access, options: &SandboxOptions) -> Vec<Setting> {
    /// The flag `MS_REC`.
    const RECURSIVE: u64 = 1 << 14;
    let mut settings: Vec<Setting> =
        access.directory.map(|dir| ("WorkingDirectory", dir.into())).into_iter().collect();
    for mount in &access.mounts {
        let (from, is_optional) =
            (mount.from.display().to_string(), matches!(mount.mode, MountMode::Optional | MountMode::Create));
        if let (MountMode::Create, Some(user)) = (mount.mode, &options.user) {
            let argv = ["/bin/sh", "-c", CREATE_SCRIPT, "sh", &from, user].map(str::to_owned).to_vec();
            let flags = ["privileged", "no-env-expand", "ignore-failure"].map(str::to_owned).to_vec();
            settings.push(("ExecStartPreEx", vec![("/bin/sh".to_owned(), argv, flags)].into()));
        }
        let name = if mount.mode == MountMode::Read { "BindReadOnlyPaths" } else { "BindPaths" };
        settings.push((name, vec![(from, mount.to.to_string(), is_optional, RECURSIVE)].into()));
    }
    settings
}

fn identity(program: &SandboxedProgram, options: &SandboxOptions) -> Vec<Setting> {
    let groups: Vec<String> = program.groups.iter().map(u32::to_string).collect();
    let mut settings = vec![("SupplementaryGroups", groups.into())];
    match &options.user {
        Some(user) => settings.push(("User", user.clone().into())),
        // A dynamic user could create no setgid directory.
        None if program.access.privilege == Privilege::OwnsFiles => {}
        // Also limit processes per user with `LimitNPROC`, because `TasksMax` has no effect if the pids controller is
        // in cgroup v1. This works because a dynamic user belongs to one unit only.
        None => {
            settings.extend([("DynamicUser", true.into()), ("LimitNPROC", program.limits.tasks_max.into())]);
        }
    }
    settings
}

fn network(network: Network) -> Vec<Setting> {
    // `true` makes the list of address families an allow list.
    let families = |names: Vec<&'static str>| ("RestrictAddressFamilies", Value::from((true, names)));
    match network {
        Network::None => vec![("PrivateNetwork", true.into()), families(vec!["AF_UNIX"])],
        Network::Host => vec![families(vec!["AF_UNIX", "AF_INET", "AF_INET6", "AF_NETLINK"])],
    }
}

fn sandbox(access: &Access, options: &SandboxOptions) -> Vec<Setting> {
    const CAP_SYS_ADMIN: u64 = 1 << 21;
    const CAP_DAC_READ_SEARCH: u64 = 1 << 2;
    /// `CAP_CHOWN`, `CAP_DAC_OVERRIDE`, `CAP_FOWNER`, `CAP_FSETID` and `CAP_SETFCAP`.
    const OWNER_CAPABILITIES: u64 = 0b1_1011 | 1 << 31;
    const CLONE_NEWUTS: u64 = 0x0400_0000;
    let mut allowed = if access.sets_host_name {
        Allowed { capabilities: CAP_SYS_ADMIN, namespaces: CLONE_NEWUTS, system_calls: &["sethostname"] }
    } else {
        Allowed::default()
    };
    allowed.capabilities |= match access.privilege {
        Privilege::None | Privilege::Root => 0,
        Privilege::ReadsFiles => CAP_DAC_READ_SEARCH,
        Privilege::OwnsFiles => OWNER_CAPABILITIES,
    };
    let is_owner = access.privilege == Privilege::OwnsFiles;
    // Hide the system bus, because it offers services to unprivileged users too.
    let mut hidden = vec!["-/run/dbus".to_owned()];
    if is_owner {
        // These capabilities would open the sockets of other services.
        hidden.extend(
            ["-/run/systemd/private", "-/nix/var/nix/daemon-socket", "-/run/docker.sock"].map(str::to_owned),
        );
    }
    hidden.extend(options.hidden.iter().map(|path| format!("-{}", path.display())));
    let mut all = vec![("InaccessiblePaths", hidden.into()), ("PrivateDevices", true.into())];
    all.extend(baseline(if is_owner { &["RestrictSUIDSGID"] } else { &[] }));
    all.extend(unprivileged(allowed));
    all
}
