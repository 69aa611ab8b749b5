//! The console lines at the end of a failure's text, as the API's `reason` has them.

/// The text between a VM's failure reason and the last lines of the guest's console.
pub const CONSOLE_TAIL: &str = "; last console output:\n";

/// The text that older hosts put between a VM's failure reason and its last console lines.
const OLD_CONSOLE_TAIL: &str = "; its console said last:\n";

/// Splits a reason into its cause and the guest's last console lines, if it has any.
pub fn split_console(reason: &str) -> (&str, Option<&str>) {
    let splits = [CONSOLE_TAIL, OLD_CONSOLE_TAIL].into_iter().filter_map(|tail| reason.split_once(tail));
    splits
        .min_by_key(|(cause, _)| cause.len())
        .map_or((reason, None), |(cause, console)| (cause, Some(console)))
}

/// The first line of a failure reason, without the introduction of the console's lines.
pub fn first_line(reason: &str) -> &str {
    reason.split(CONSOLE_TAIL).next().and_then(|cause| cause.lines().next()).unwrap_or_default()
}
