//! The units that keep an nftables table.

use crate::settings::{Setting, microseconds};
use crate::tap_unit::{NET_ADMIN, commands};

const LOAD_LIMIT_MS: u64 = 20_000;
const AWAIT_TABLE: &str = r#"while kill -0 "$MAINPID"; do nft list table inet "$1" >/dev/null 2>&1 && exit; sleep 0.01; done; exit 1"#;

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
            command(
                &["sh", "-c", r#"nft delete table inet "$0" 2>/dev/null"#, table],
                &["no-env-expand", "ignore-failure"],
            ),
        ),
    ]
}
