//! The last lines of a guest's console before a failure.
//!
//! They may hold a secret, so a failure's reason has only an [`Excerpt`] that says where they are. A server fetches them for
//! display. The guest controls the text, so code that displays it must filter terminal control sequences.

use std::fmt;

use blixard_model::{NodeId, VmId};

use crate::ports::journal::LogLine;
use crate::time::UnixMillis;
use crate::vm::state::exit::{CONSOLE_TAIL, split_console};

const LINES: usize = 8;
const LINE_MAX_BYTES: usize = 200;

/// A period in the console of a VM's instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Excerpt {
    pub vm: VmId,
    pub host: NodeId,
    pub first: UnixMillis,
    pub last: UnixMillis,
}

impl Excerpt {
    /// The period of the last lines. `None` if there are none.
    pub fn of(vm: VmId, host: NodeId, output: &[LogLine]) -> Option<Self> {
        let tail = last_lines(output);
        Some(Self { vm, host, first: tail.first()?.at, last: tail.last()?.at })
    }

    /// The excerpt that ends a reason. A guest can influence a reason, so check its tenant.
    pub fn in_reason(reason: &str) -> Option<Self> {
        let text = split_console(reason).1?.strip_circumfix("see `blixard vm logs ", ")")?;
        let (vm, place) = text.split_once("` (node ")?;
        let (host, period) = place.split_once(", ")?;
        let (first, last) = period.split_once(" to ")?;
        Some(Self {
            vm: vm.parse().ok()?,
            host: NodeId(host.parse().ok()?),
            first: UnixMillis(first.parse().ok()?),
            last: UnixMillis(last.parse().ok()?),
        })
    }
}

impl fmt::Display for Excerpt {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { vm, host, first, last } = self;
        write!(out, "{CONSOLE_TAIL}see `blixard vm logs {vm}` (node {}, {} to {})", host.0, first.0, last.0)
    }
}

/// A reason as it is shown without the console's lines. An excerpt means nothing to a reader.
pub fn without_excerpt(reason: &str) -> &str {
    if Excerpt::in_reason(reason).is_some() { split_console(reason).0 } else { reason }
}

/// Puts the last lines of `output` in the place of the reason's excerpt. `None` if there are none.
pub fn with_lines(reason: &str, output: &[LogLine]) -> Option<String> {
    let lines: Vec<&str> = last_lines(output).into_iter().map(|line| cut(line.text.trim_end())).collect();
    (!lines.is_empty()).then(|| format!("{}{CONSOLE_TAIL}{}", split_console(reason).0, lines.join("\n")))
}

/// Firecracker logs to the console, such as an error for each device that a guest resets. Only its lines after the guest's
/// last one can explain an exit.
fn last_lines(output: &[LogLine]) -> Vec<&LogLine> {
    let is_guests = |line: &&LogLine| !line.text.contains(" [anonymous-instance:");
    let mut lines: Vec<_> = output.iter().filter(|line| !line.text.trim().is_empty()).collect();
    let ending = lines.split_off(lines.iter().rposition(is_guests).unwrap_or(0));
    lines.retain(is_guests);
    lines.extend(ending);
    lines.split_off(lines.len().saturating_sub(LINES))
}

fn cut(line: &str) -> &str {
    line.get(..line.floor_char_boundary(LINE_MAX_BYTES)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn output(texts: &[&str]) -> Vec<LogLine> {
        let line =
            |(text, at): (&&str, u64)| LogLine { at: UnixMillis(at), text: (*text).to_owned(), run_id: None };
        texts.iter().zip(10..).map(line).collect()
    }

    fn shown(texts: &[&str]) -> Vec<String> {
        let reason = with_lines("it ended", &output(texts)).unwrap();
        reason.lines().skip(1).map(str::to_owned).collect()
    }

    #[test]
    fn reason_names_the_period_and_lacks_the_lines() {
        let output = output(&["", "password", "panic", "\r"]);
        let excerpt = Excerpt::of("shop/db".parse().unwrap(), NodeId(1), &output).unwrap();
        let reason = format!("it ended{excerpt}");
        assert_eq!(
            reason,
            "it ended; last console output:\nsee `blixard vm logs shop/db` (node 1, 11 to 12)"
        );
        assert_eq!(Excerpt::in_reason(&reason), Some(excerpt));
        assert_eq!(without_excerpt(&reason), "it ended");
        let shown = with_lines(&reason, &output).unwrap();
        assert_eq!(shown, "it ended; last console output:\npassword\npanic");
        assert_eq!(without_excerpt(&shown), shown);
    }

    #[test]
    fn only_the_newest_lines_are_shown() {
        assert_eq!(shown(&["0", "1", "2", "3", "4", "5", "6", "7", "8"]).concat(), "12345678");
        assert_eq!(with_lines("it ended", &output(&["  "])), None);
    }

    #[test]
    fn only_last_words_of_firecracker_remain() {
        let logged = "13:17 [anonymous-instance:fc_vcpu 0] error";
        assert_eq!(shown(&["result", logged, "reboot", logged]), ["result", "reboot", logged]);
        assert_eq!(shown(&[logged; 2]), [logged; 2]);
    }

    #[test]
    fn long_line_is_cut_at_character_boundary() {
        assert_eq!(shown(&[&format!("x{}", "é".repeat(500))])[0].len(), 199);
    }
}
