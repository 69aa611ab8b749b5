//! The unit that has the taps of a vm, beside the unit that runs it (docs/adr/0099-taps-go-with-their-unit.md).
//!
//! Owns: its properties, and how systemd ties the two together. Pure. Refuses to know: how taps are made and removed.
//!
//! ```text
//! StartTransientUnit makes both ─▶ net is active, without a process ─▶ run starts
//! run is started again                  net stays
//! run is stopped, fenced or given up    net is not needed any more: its stop removes the taps
//! ```

use blixard_core::ports::units::TransientUnit;

use crate::bus::Companion;
use crate::settings::{PATH, Setting, microseconds};

/// Finds a program by the unit's `PATH`, which systemd itself does not. NixOS has it, too.
const ENV: &str = "/usr/bin/env";

/// `CAP_NET_ADMIN` (capabilities(7)).
const NET_ADMIN: u64 = 1 << 12;

/// For each tap. The kernel removes interfaces one after another, and a fence ends all vms at once.
const REMOVAL_LIMIT_MS: u64 = 30_000;

/// What ties a run unit to the one that has its taps.
pub(crate) fn ties(unit: &TransientUnit) -> Vec<Setting> {
    if unit.tap_removals.is_empty() {
        return Vec::new();
    }
    ["Requires", "After"].map(|word| (word, vec![unit.name.net_unit()].into())).into()
}

/// The unit that has the taps, if there are any.
pub(crate) fn companion(unit: &TransientUnit) -> Option<Companion> {
    (!unit.tap_removals.is_empty())
        .then(|| Companion { name: unit.name.net_unit(), settings: settings(unit) })
}

fn settings(unit: &TransientUnit) -> Vec<Setting> {
    let command = |removal: &Vec<String>| {
        let argv: Vec<String> = std::iter::once(ENV.to_owned()).chain(removal.iter().cloned()).collect();
        // One that is gone already keeps no other from going.
        (ENV, argv, vec!["no-env-expand", "ignore-failure"])
    };
    vec![
        ("Description", format!("has the taps of {}", unit.name).into()),
        // Not below `blixard.slice`: the fence would kill what tidies up after it.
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
