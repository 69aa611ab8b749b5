//! The restrictions from which every confined unit starts (systemd.exec(5)). A unit names its exceptions.

use super::settings::Setting;

/// Allowed system calls: those of ordinary services, plus those that QEMU uses to sandbox itself. `@system-service`
/// lacks the latter before systemd 254.
const CALLS: [&str; 5] =
    ["@system-service", "seccomp", "landlock_create_ruleset", "landlock_add_rule", "landlock_restrict_self"];

/// A filtered system call fails with this error instead of killing the program.
const EPERM: i32 = 1;

/// The restrictions that also suit root, without the settings that `exceptions` names.
pub(crate) fn baseline(exceptions: &[&str]) -> Vec<Setting> {
    let mut all: Vec<Setting> = vec![
        ("NoNewPrivileges", true.into()),
        ("PrivateTmp", true.into()),
        ("ProtectHome", "yes".into()),
        ("ProtectSystem", "strict".into()),
        ("ProtectKernelTunables", true.into()),
        ("ProtectKernelModules", true.into()),
        ("ProtectKernelLogs", true.into()),
        ("ProtectControlGroups", true.into()),
        ("ProtectClock", true.into()),
        ("RestrictSUIDSGID", true.into()),
        ("RestrictRealtime", true.into()),
        ("LockPersonality", true.into()),
        ("UMask", 0o077_u32.into()),
    ];
    all.retain(|(name, _)| !exceptions.contains(name));
    all
}

/// What a program without root may use nevertheless.
#[derive(Clone, Copy, Default)]
pub(crate) struct Allowed {
    pub(crate) capabilities: u64,
    /// Flags of clone(2).
    pub(crate) namespaces: u64,
    pub(crate) system_calls: &'static [&'static str],
}

/// The further restrictions of a program without root.
pub(crate) fn unprivileged(allowed: Allowed) -> Vec<Setting> {
    let mut all = vec![
        ("CapabilityBoundingSet", allowed.capabilities.into()),
        ("RestrictNamespaces", allowed.namespaces.into()),
        ("SystemCallArchitectures", vec!["native"].into()),
        ("SystemCallFilter", (true, [&CALLS[..], allowed.system_calls].concat()).into()),
        ("SystemCallErrorNumber", EPERM.into()),
        // Hides the processes of other users.
        ("ProtectProc", "invisible".into()),
    ];
    all.extend((allowed.capabilities != 0).then(|| ("AmbientCapabilities", allowed.capabilities.into())));
    all
}
