//! The set in which a table notes the connections that `egress` has refused, so that `status` can show them.

/// Its keys are a source and a destination.
pub const SET: &str = "refused";
/// How long a refusal is shown after the last attempt.
pub const SHOWN_SECONDS: u64 = 600;
/// The most destinations that are shown for one VM.
pub const SHOWN_MAX: usize = 3;

/// It fails if the set is full, so the verdict needs a rule of its own.
pub(super) const RECORD: &str = "update @refused { ip saddr . ip daddr }";

pub(super) fn declaration(timeout_seconds: u64) -> String {
    format!(
        "set {SET} {{ type ipv4_addr . ipv4_addr; flags dynamic,timeout; timeout {timeout_seconds}s; size 1024; }}"
    )
}
