//! The auxiliary unit that removes a VM's tap interfaces when the VM's own unit stops. See docs/design/host-agent.md.
//!
//! ```text
//! StartTransientUnit creates both ─▶ net is active, without a process ─▶ run starts
//! run restarts                          net stays active
//! run is stopped, fenced or failed      net is no longer needed; its stop removes the taps
//! ```

use blixard_core::ports::units::TransientUnit;

use crate::bus::Companion;
use crate::settings::{PATH, Setting, microseconds};

/// The path of `env`, which exists on NixOS too. It is used to look a program up in the unit's `PATH`, which systemd
/// does not do.
const ENV: &str = "/usr/bin/env";

/// The bit of the Linux capability `CAP_NET_ADMIN`. See capabilities(7).
const NET_ADMIN: u64 = 1 << 12;

/// Timeout for removing one tap interface. The kernel removes interfaces sequentially, and all VMs stop at once when
/// the host's lease expires.
const REMOVAL_LIMIT_MS: u64 = 30_000;

/// Returns the dependencies of a VM's hypervisor unit on the unit that owns its tap interfaces.
pub(crate) fn ties(unit: &TransientUnit) -> Vec<Setting> {
    if unit.tap_removals.is_empty() {
        return Vec::new();
    }
    ["Requires", "After"].map(|word| (word, vec![unit.name.net_unit()].into())).into()
}

/// Returns the systemd unit that owns the VM's tap interfaces, if it has any.
pub(crate) fn companion(unit: &TransientUnit) -> Option<Companion> {
    (!unit.tap_removals.is_empty())
        .then(|| Companion { name: unit.name.net_unit(), settings: settings(unit) })
}

fn settings(unit: &TransientUnit) -> Vec<Setting> {
    let command = |removal: &Vec<String>| {
        let argv: Vec<String> = std::iter::once(ENV.to_owned()).chain(removal.iter().cloned()).collect();
        // Ignore failures, so that a tap interface that is already gone does not prevent removing the others.
        (ENV, argv, vec!["no-env-expand", "ignore-failure"])
    };
    vec![
        ("Description", format!("Tap interfaces of {}", unit.name).into()),
        // Run this cleanup unit outside `blixard.slice`, because all processes in that slice are killed when the host's
        // lease expires.
        ("Slice", "system.slice".into()),
        ("Type", "oneshot".into()),
        ("RemainAfterExit", true.into()),
        ("StopWhenUnneeded", true.into()),
        ("CollectMode", "inactive-or-failed".into()),
        ("ExecStopEx", unit.tap_removals.iter().map(command).collect::<Vec<_>>().into()),
        ("TimeoutStopUSec", microseconds(REMOVAL_LIMIT_MS).into()),
        ("Environment", vec![format!("PATH={PATH}")].into()),
        ("NoNewPrivileges", true.into()),
        ("CapabilityBoundingSet", NET_ADMIN.into()),
    ]
}
