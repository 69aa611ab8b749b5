//! The units that keep an nftables table.
//!
//! A VM's table names the cgroup of its run unit, which is new at each start. So that unit restarts the table's before it runs
//! its program.

use blixard_core::ports::units::TransientUnit;

use super::bus::Companion;
use super::hardening::baseline;
use super::settings::{PATH, Setting, microseconds};
use super::tap_unit::{NET_ADMIN, commands};

const LOAD_LIMIT_MS: u64 = 20_000;
const AWAIT_TABLE: &str = r#"while kill -0 "$MAINPID"; do nft list table inet "$1" >/dev/null 2>&1 && exit; sleep 0.01; done; exit 1"#;
const DELETE_TABLES: &str =
    r#"for family in inet netdev; do nft delete table $family "$0" 2>/dev/null; done"#;

/// The settings besides the command and the sandbox. A start ends when the table is loaded.
pub(crate) fn lifecycle(table: &str) -> Vec<Setting> {
    let command =
        |words: &[&str], flags| commands(&[words.iter().map(|&word| word.to_owned()).collect()], flags);
    vec![
        ("Type", "exec".into()),
        ("Restart", "always".into()),
        ("TimeoutStartUSec", microseconds(LOAD_LIMIT_MS).into()),
        ("CapabilityBoundingSet", NET_ADMIN.into()),
        ("ExecStartPostEx", command(&["sh", "-c", AWAIT_TABLE, "await-table", table], &["no-env-expand"])),
        // Only an owned table ends with its process.
        (
            "ExecStopPostEx",
            command(&["sh", "-c", DELETE_TABLES, table], &["no-env-expand", "ignore-failure"]),
        ),
    ]
}

/// The settings of a VM's run unit, if it has a table.
pub(crate) fn ties(unit: &TransientUnit) -> Vec<Setting> {
    if unit.outbound_table.is_none() {
        return Vec::new();
    }
    let restart = ["systemctl", "restart", &unit.name.table_unit()].map(str::to_owned).into();
    vec![
        // This also keeps the other unit loaded.
        ("After", vec![unit.name.table_unit()].into()),
        ("ExecStartPreEx", commands(&[restart], &["no-env-expand", "privileged"])),
    ]
}

pub(crate) fn companion(unit: &TransientUnit) -> Option<Companion> {
    let table = unit.outbound_table.as_ref()?;
    let mut settings: Vec<Setting> = vec![
        ("Description", format!("Outbound limit of {}", unit.name).into()),
        // The expiry of the host's lease must not end it before the hypervisor.
        ("Slice", "system.slice".into()),
        ("BindsTo", vec![unit.name.to_string()].into()),
        ("CollectMode", "inactive-or-failed".into()),
        // The run unit has the limit on starts.
        ("StartLimitIntervalUSec", 0_u64.into()),
        ("ExecStartEx", commands(&[table.argv()], &["no-env-expand"])),
        ("Environment", vec![format!("PATH={PATH}")].into()),
    ];
    settings.extend(baseline(&[]));
    settings.extend(lifecycle(&table.name));
    Some(Companion { name: unit.name.table_unit(), settings })
}
