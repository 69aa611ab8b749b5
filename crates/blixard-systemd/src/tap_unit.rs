//! The auxiliary unit that removes a VM's taps when its run unit stops. See docs/design/host-agent.md.
//!
//! ```text
//! StartTransientUnit creates both ─▶ net is active, without a process ─▶ run starts
//! run restarts                          net stays active
//! run is stopped, fenced or failed      net is no longer needed; its stop removes the taps
//! ```

use blixard_core::ports::units::TransientUnit;

use crate::bus::Companion;
use crate::settings::{PATH, Setting, microseconds};

/// Resolves a program through the unit's `PATH`, which systemd does not do. Also exists on NixOS.
const ENV: &str = "/usr/bin/env";

/// The bit of the Linux capability `CAP_NET_ADMIN`. See capabilities(7).
const NET_ADMIN: u64 = 1 << 12;

/// Timeout for removing one tap interface. The kernel removes interfaces sequentially, and fencing stops all VMs at
/// once.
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
        // A tap that is already gone must not prevent removing the others.
        (ENV, argv, vec!["no-env-expand", "ignore-failure"])
    };
    vec![
        ("Description", format!("Tap interfaces of {}", unit.name).into()),
        // Run this unit outside `blixard.slice`, or fencing would kill the cleanup.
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
