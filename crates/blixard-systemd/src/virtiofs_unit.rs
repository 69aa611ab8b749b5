//! The unit that serves a vm directories of its host, beside the unit that runs it.
//!
//! Owns: its properties, and how systemd ties the two together. Pure. Refuses to know: virtiofs.
//!
//! ```text
//! StartTransientUnit makes both ─▶ files ready ─▶ run starts
//! run is started again     files stay
//! files fail               both are started again: a guest does not get over it (a task, which runs once, is stopped)
//! run is stopped           files are not needed any more, and stopped
//! ```

use blixard_core::ports::units::{FilesUnit, RestartPolicy, TransientUnit};

use crate::settings::{BadUnit, Setting, execution, lifecycle, order, resources, restart};

/// Open files: a guest has one open for each file that it knows of (`virtiofsd --rlimit-nofile`).
const OPEN_FILES: u64 = 1 << 20;

/// The capabilities of virtiofsd (capabilities(7)): to act as any owner of a file, to change its root to the directory, and to
/// give up what it does not need for that. Neither device nodes nor programs with capabilities are made for a guest.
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

/// `CAP_SYS_PTRACE`, with which `blixard-lease serve` looks at the descriptors of virtiofsd. virtiofsd does not get it.
const TRACE_CAPABILITY: u64 = 1 << 19;

/// What ties a run unit to the one that serves it files.
pub(crate) fn ties(unit: &TransientUnit) -> Vec<Setting> {
    let Some(files) = &unit.files else { return Vec::new() };
    let needs = match unit.restart {
        RestartPolicy::Always { .. } => "Requires",
        // Nothing would start it again.
        RestartPolicy::Never => "BindsTo",
    };
    [needs, "After"].map(|word| (word, vec![files.name.to_string()].into())).into()
}

/// All properties of the unit that serves files.
pub(crate) fn settings(unit: &TransientUnit, files: &FilesUnit) -> Result<Vec<Setting>, BadUnit> {
    let path = files.argv.first().ok_or(BadUnit::NoProgram)?;
    let description = format!("serves directories to {}", unit.name);
    let mut all = execution(description, unit.slice.clone(), path, files.argv.clone(), &unit.environment);
    all.extend(order(unit));
    all.extend(lifecycle(unit).into_iter().filter(|(name, _)| !matches!(*name, "Type" | "NotifyAccess")));
    // What runs once is looked at when it has ended; this is not.
    all.extend(restart(unit.restart).into_iter().filter(|(name, _)| *name != "RemainAfterExit"));
    all.extend(resources(unit));
    // One that is not there is told of by the program, and not by a namespace that cannot be set up.
    let writable = files.writable.iter().map(|directory| format!("-{directory}"));
    let writable = std::iter::once(unit.working_directory.clone()).chain(writable);
    let capabilities = CAPABILITIES.iter().fold(0_u64, |all, capability| all | 1 << capability);
    // `RestrictSUIDSGID=` also refuses setgid directories. For writable shares, `blixard-lease serve` replaces it with a
    // filter that allows only those (blixard-lease/src/setgid.rs).
    let has_own_filter = cfg!(target_arch = "x86_64") && !files.writable.is_empty();
    let capabilities = if has_own_filter { capabilities | TRACE_CAPABILITY } else { capabilities };
    all.extend([
        ("SyslogIdentifier", files.name.to_string().into()),
        ("Type", "notify".into()),
        ("NotifyAccess", "main".into()),
        ("StopWhenUnneeded", true.into()),
        ("WorkingDirectory", unit.working_directory.clone().into()),
        // Whoever may enter the directory of the vm may connect: its hypervisor, whatever its account.
        ("UMask", 0_u32.into()),
        ("LimitNOFILE", OPEN_FILES.into()),
        ("DevicePolicy", "closed".into()),
        ("NoNewPrivileges", true.into()),
        ("CapabilityBoundingSet", capabilities.into()),
        ("ProtectSystem", "strict".into()),
        // That leaves the homes of users writable.
        ("ProtectHome", "read-only".into()),
        ("ReadWritePaths", writable.collect::<Vec<_>>().into()),
        ("PrivateNetwork", true.into()),
        ("ProtectKernelTunables", true.into()),
        ("ProtectKernelModules", true.into()),
        ("ProtectControlGroups", true.into()),
        // What a guest writes is no program that makes others of the host root.
        ("RestrictSUIDSGID", (!has_own_filter).into()),
        // That filter knows only the native system calls.
        ("SystemCallArchitectures", vec!["native".to_owned()].into()),
    ]);
    Ok(all)
}

#[cfg(test)]
mod tests {
    use blixard_fakes::units::contract::Fixture;
    use blixard_types::VmId;
    use blixard_types::unit::FilesUnitName;

    use super::*;

    #[test]
    fn what_serves_files_writes_only_where_guests_may_and_takes_no_more_than_its_vm() {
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
        let all = settings(&fixture.unit(&vm, &fixture.runs), &files).unwrap();
        let told = ["ProtectSystem", "ProtectHome", "ReadWritePaths", "MemoryMax", "CPUQuotaPerSecUSec"];
        let told = all.iter().filter(|(name, _)| told.contains(name));
        let told: Vec<String> = told.map(|(name, value)| format!("{name} = {value}")).collect();
        insta::assert_snapshot!(told.join("\n"), @r#"
        MemoryMax = uint64 67108864
        CPUQuotaPerSecUSec = uint64 1000000
        ProtectSystem = "strict"
        ProtectHome = "read-only"
        ReadWritePaths = ["/state/acme/web", "-/home/films"]
        "#);
    }
}
