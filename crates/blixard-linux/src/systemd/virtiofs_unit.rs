//! The auxiliary unit that shares host directories with a VM through virtiofsd.
//!
//! ```text
//! StartTransientUnit creates both ─▶ virtiofsd ready ─▶ run starts
//! run restarts       virtiofsd keeps running
//! virtiofsd fails    both restart, because a guest cannot recover (a task is stopped instead)
//! run is stopped     virtiofsd is no longer needed and stops
//! ```

use blixard_core::ports::units::{FilesUnit, RestartPolicy, TransientUnit};
use blixard_model::lease_watchdog::ENV_LEASE;

use super::hardening::baseline;
use super::settings::{BadUnit, Setting, execution, lifecycle, order, resources, restart};

/// The open file limit of virtiofsd, which keeps a descriptor for every file that the guest has looked up
/// (`virtiofsd --rlimit-nofile`).
const OPEN_FILES: u64 = 1 << 20;

/// The capabilities that virtiofsd needs to act as any file owner, change its root and drop the rest (capabilities(7)).
/// A guest cannot create device nodes or set file capabilities.
const CAPABILITIES: [u32; 8] = [
    0,  // CAP_CHOWN
    1,  // CAP_DAC_OVERRIDE
    3,  // CAP_FOWNER
    4,  // CAP_FSETID
    6,  // CAP_SETGID
    7,  // CAP_SETUID
    8,  // CAP_SETPCAP
    21, // CAP_SYS_ADMIN
];

/// The bit of `CAP_SYS_PTRACE`. The wrapper `blixard-lease serve` needs it to inspect virtiofsd's file descriptors, and
/// does not pass it on to virtiofsd.
const TRACE_CAPABILITY: u64 = 1 << 19;

/// Returns the dependencies of a VM's hypervisor unit on its virtiofsd unit.
pub(crate) fn ties(unit: &TransientUnit) -> Vec<Setting> {
    let Some(files) = &unit.files else { return Vec::new() };
    let needs = match unit.restart {
        RestartPolicy::Always { .. } => "Requires",
        // The virtiofsd of a VM that runs to completion (a task) is never restarted, so the VM must stop when virtiofsd
        // does.
        RestartPolicy::Never => "BindsTo",
    };
    [needs, "After"].map(|word| (word, vec![files.name.to_string()].into())).into()
}

/// Returns all properties of the virtiofsd unit.
pub(crate) fn settings(unit: &TransientUnit, files: &FilesUnit) -> Result<Vec<Setting>, BadUnit> {
    let path = files.argv.first().ok_or(BadUnit::NoProgram)?;
    let description = format!("Shared directories of {}", unit.name);
    // The other variables are for the runner. With one of them, `blixard-lease` would start the runner here, as root.
    let mut environment = unit.environment.clone();
    environment.retain(|name, _| name == ENV_LEASE);
    let mut all = execution(description, unit.slice.clone(), path, files.argv.clone(), &environment);
    all.extend(order(unit));
    all.extend(lifecycle(unit).into_iter().filter(|(name, _)| !matches!(*name, "Type" | "NotifyAccess")));
    // Omit `RemainAfterExit`: only the exit of the hypervisor's unit needs to stay observable.
    all.extend(restart(unit.restart).into_iter().filter(|(name, _)| *name != "RemainAfterExit"));
    all.extend(resources(unit));
    // The prefix `-` makes systemd ignore a missing directory when it sets up the sandbox, so that the unit's program
    // reports it instead.
    let writable = files.writable.iter().map(|directory| format!("-{directory}"));
    let writable = std::iter::once(unit.working_directory.clone()).chain(writable);
    let capabilities = CAPABILITIES.iter().fold(0_u64, |all, capability| all | 1 << capability);
    // `RestrictSUIDSGID=` blocks setuid and setgid files, but also setgid directories. For writable shares,
    // `blixard-lease serve` replaces it with a system call filter that permits setgid directories
    // (blixard-lease/src/shim/setgid.rs).
    let has_own_filter = cfg!(target_arch = "x86_64") && !files.writable.is_empty();
    let capabilities = if has_own_filter { capabilities | TRACE_CAPABILITY } else { capabilities };
    all.extend([
        ("SyslogIdentifier", files.name.to_string().into()),
        ("Type", "notify".into()),
        ("NotifyAccess", "main".into()),
        ("StopWhenUnneeded", true.into()),
        ("WorkingDirectory", unit.working_directory.clone().into()),
        // Make virtiofsd's socket world-writable, so that the hypervisor can connect under any account. The permissions
        // of the VM's directory still restrict access to it.
        ("UMask", 0_u32.into()),
        ("LimitNOFILE", OPEN_FILES.into()),
        ("DevicePolicy", "closed".into()),
        ("CapabilityBoundingSet", capabilities.into()),
        // Make home directories read-only too, because `ProtectSystem=strict` leaves them writable.
        ("ProtectHome", "read-only".into()),
        ("ReadWritePaths", writable.collect::<Vec<_>>().into()),
        ("PrivateNetwork", true.into()),
        // A guest must not create setuid programs on the host.
        ("RestrictSUIDSGID", (!has_own_filter).into()),
        // Allow only native system calls, because the system call filter covers no others.
        ("SystemCallArchitectures", vec!["native".to_owned()].into()),
    ]);
    // Three of these are set above, and a shared directory may be below /tmp.
    all.extend(baseline(&["UMask", "ProtectHome", "RestrictSUIDSGID", "PrivateTmp"]));
    Ok(all)
}

#[cfg(test)]
mod tests {
    use blixard_fakes::units::contract::Fixture;
    use blixard_model::VmId;
    use blixard_model::lease_watchdog::ENV_SWITCH_RECORD;
    use blixard_model::unit::FilesUnitName;

    use super::*;

    #[test]
    fn virtiofsd_has_vm_limits_and_restricted_writes() {
        let argv = |program: &str| vec![program.to_owned()];
        let fixture = Fixture {
            state_dir: "/state".to_owned(),
            runtime_dir: "/run/vms".to_owned(),
            runs: argv("/bin/runs"),
            never_ready: argv("/bin/never-ready"),
            fails: argv("/bin/fails"),
            completes: argv("/bin/completes"),
            missing: argv("/bin/missing"),
        };
        let vm: VmId = "acme/web".parse().unwrap();
        let writable = vec!["/home/films".to_owned()];
        let files = FilesUnit { name: FilesUnitName::of(&vm), argv: argv("/bin/serves"), writable };
        let mut unit = fixture.unit(&vm, &fixture.runs);
        unit.environment.extend([ENV_LEASE, ENV_SWITCH_RECORD].map(|name| (name.to_owned(), "x".to_owned())));
        let all = settings(&unit, &files).unwrap();
        let environment = all.iter().find(|(name, _)| *name == "Environment").unwrap().1.to_string();
        assert!(environment.contains(ENV_LEASE) && !environment.contains(ENV_SWITCH_RECORD), "{environment}");
        let shown = ["ProtectSystem", "ProtectHome", "ReadWritePaths", "MemoryMax", "CPUQuotaPerSecUSec"];
        let shown = all.iter().filter(|(name, _)| shown.contains(name));
        let shown: Vec<String> = shown.map(|(name, value)| format!("{name} = {value}")).collect();
        insta::assert_snapshot!(shown.join("\n"), @r#"
        MemoryMax = uint64 67108864
        CPUQuotaPerSecUSec = uint64 1000000
        ProtectHome = "read-only"
        ReadWritePaths = ["/state/acme/web", "-/home/films"]
        ProtectSystem = "strict"
        "#);
    }
}
