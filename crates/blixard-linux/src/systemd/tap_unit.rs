//! The auxiliary unit that removes a VM's tap interfaces when the VM's own unit stops. It also creates and removes the
//! VM's network namespace, because PID 1 cannot see the daemon's mounts. See docs/design/host-agent.md.
//!
//! ```text
//! StartTransientUnit creates both ─▶ net is active, without a process ─▶ run starts
//! run restarts                          net stays active
//! run is stopped, fenced or failed      net is no longer needed; its stop removes the taps
//! ```

use blixard_core::ports::units::TransientUnit;
use zbus::zvariant::Value;

use super::bus::Companion;
use super::settings::{PATH, Setting, microseconds};

/// The path of `env`, which exists on NixOS too. It is used to look a program up in the unit's `PATH`, which systemd
/// does not do.
pub(crate) const ENV: &str = "/usr/bin/env";

/// The bit of the Linux capability `CAP_NET_ADMIN`. See capabilities(7).
pub(crate) const NET_ADMIN: u64 = 1 << 12;
/// The bit of `CAP_SYS_ADMIN`, which creating and entering a namespace needs.
const SYS_ADMIN: u64 = 1 << 21;

/// Timeout for removing one tap interface. The kernel removes interfaces sequentially, and all VMs stop at once when
/// the host's lease expires.
const REMOVAL_LIMIT_MS: u64 = 30_000;

/// Returns the dependencies of a VM's hypervisor unit on the unit that owns its tap interfaces.
pub(crate) fn ties(unit: &TransientUnit) -> Vec<Setting> {
    if !is_needed(unit) {
        return Vec::new();
    }
    let namespace =
        unit.namespace.iter().map(|namespace| ("NetworkNamespacePath", namespace.path.clone().into()));
    ["Requires", "After"]
        .map(|word| (word, vec![unit.name.net_unit()].into()))
        .into_iter()
        .chain(namespace)
        .collect()
}

fn is_needed(unit: &TransientUnit) -> bool {
    !unit.tap_removals.is_empty() || unit.namespace.is_some()
}

/// Returns the systemd unit that owns the VM's tap interfaces, if it has any.
pub(crate) fn companion(unit: &TransientUnit) -> Option<Companion> {
    is_needed(unit).then(|| Companion { name: unit.name.net_unit(), settings: settings(unit) })
}

pub(crate) fn commands(lines: &[Vec<String>], flags: &[&'static str]) -> Value<'static> {
    let command = |line: &Vec<String>| {
        let argv: Vec<String> = std::iter::once(ENV.to_owned()).chain(line.iter().cloned()).collect();
        (ENV, argv, flags.to_vec())
    };
    lines.iter().map(command).collect::<Vec<_>>().into()
}

fn settings(unit: &TransientUnit) -> Vec<Setting> {
    // Ignore failures, so that a tap interface that is already gone does not prevent removing the others.
    let removals = |lines| commands(lines, &["no-env-expand", "ignore-failure"]);
    let capabilities = if unit.namespace.is_some() { NET_ADMIN | SYS_ADMIN } else { NET_ADMIN };
    let mut all = vec![
        ("Description", format!("Tap interfaces of {}", unit.name).into()),
        // Run this cleanup unit outside `blixard.slice`, because all processes in that slice are killed when the host's
        // lease expires.
        ("Slice", "system.slice".into()),
        ("Type", "oneshot".into()),
        ("RemainAfterExit", true.into()),
        ("StopWhenUnneeded", true.into()),
        ("CollectMode", "inactive-or-failed".into()),
        ("ExecStopEx", removals(&unit.tap_removals)),
        ("TimeoutStopUSec", microseconds(REMOVAL_LIMIT_MS).into()),
        ("Environment", vec![format!("PATH={PATH}")].into()),
        ("NoNewPrivileges", true.into()),
        ("CapabilityBoundingSet", capabilities.into()),
    ];
    if let Some(namespace) = &unit.namespace {
        all.extend([
            ("ExecStartEx", commands(&namespace.setup, &["no-env-expand"])),
            ("TimeoutStartUSec", microseconds(REMOVAL_LIMIT_MS).into()),
            // Unlike `ExecStop=`, this also runs after a failed start, so a retry finds no leftovers.
            ("ExecStopPostEx", removals(&namespace.removal)),
        ]);
    }
    all
}
