//! How a VM's run ended, as its host encodes that in the reason of a failure.

/// The text between a VM's failure reason and the last lines of the guest's console.
pub const CONSOLE_TAIL: &str = "; last console output:\n";

/// The text that older hosts put between a VM's failure reason and its last console lines.
const OLD_CONSOLE_TAIL: &str = "; its console said last:\n";

/// Splits a reason into its cause and the guest's last console lines, if it has any.
#[must_use]
pub fn split_console(reason: &str) -> (&str, Option<&str>) {
    let splits = [CONSOLE_TAIL, OLD_CONSOLE_TAIL].into_iter().filter_map(|tail| reason.split_once(tail));
    splits
        .min_by_key(|(cause, _)| cause.len())
        .map_or((reason, None), |(cause, console)| (cause, Some(console)))
}
