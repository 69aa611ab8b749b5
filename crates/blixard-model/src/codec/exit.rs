//! How a VM's run ended, as its host encodes that in the reason of a failure.

use std::fmt;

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

/// The prefix of the failure reason of a VM whose process exited. It is stored in Raft logs and parsed, so it must not
/// change.
const EXITED: &str = "exited with status ";

/// How a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessExit {
    Status(i32),
    Signal(i32),
    OutOfMemory,
}

impl fmt::Display for ProcessExit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(status) => write!(out, "{EXITED}{status}"),
            Self::OutOfMemory => out.write_str(
                "killed for lack of memory: its host had none left, or its hypervisor needs more \
                 `resources.overheadMib`",
            ),
            Self::Signal(6) => out.write_str("killed by signal 6 (SIGABRT)"),
            Self::Signal(9) => out.write_str("killed by signal 9 (SIGKILL)"),
            Self::Signal(11) => out.write_str("killed by signal 11 (SIGSEGV)"),
            Self::Signal(15) => out.write_str("killed by signal 15 (SIGTERM)"),
            Self::Signal(signal) => write!(out, "killed by signal {signal}"),
        }
    }
}

/// The prefix of the stop reason that a host reports for a killed guest. Events have no generation, so only this prefix
/// distinguishes a kill from a failure. It is stored in Raft logs and must not change.
const KILLED: &str = "killed without a clean shutdown: ";

/// The stop reason that a host reports for a guest that it killed for this cause.
pub fn kill_report(cause: &str) -> String {
    format!("{KILLED}{cause}")
}

/// Whether a stop reason is a [`kill_report`].
pub fn is_kill_report(reason: &str) -> bool {
    reason.starts_with(KILLED)
}

/// The status in a failure reason that begins with a [`ProcessExit::Status`].
pub fn decode_status(reason: &str) -> Option<i32> {
    reason.strip_prefix(EXITED)?.split(';').next()?.parse().ok()
}

/// The first line of a failure reason, without the introduction of the console's lines.
pub fn first_line(reason: &str) -> &str {
    reason.split(CONSOLE_TAIL).next().and_then(|cause| cause.lines().next()).unwrap_or_default()
}
