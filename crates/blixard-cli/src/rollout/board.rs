//! The live table of a deployment on a terminal: one row per VM, with its stage, node and elapsed time.
//!
//! ```text
//! rolling out [##########----------] 1/2
//! shop/db   healthy   a      4s
//! shop/web  placing   -     12s  no eligible node
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use anstyle::AnsiColor;
use blixard_api::view::{cell, count};
use blixard_model::alike;

use crate::output::NOTHING;
use crate::terminal::paint;
use crate::terminal::progress::{Area, bar, clip};

const GAP: usize = 2;
/// Fits the common stages, so that the columns rarely move.
const STAGE_WIDTH: usize = 8;
/// Fits `59m59s`.
const ELAPSED_WIDTH: usize = 6;
/// The node column is dropped before names are shortened below this width.
const NAME_WIDTH_WITH_NODE: usize = 16;
const NAME_WIDTH_MIN: usize = 6;
/// A narrower header has no progress bar.
const BAR_COLUMNS: usize = 56;

/// A VM's state. If not all rows fit, the states that come first are shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum State {
    Active,
    Failed,
    Good,
}

/// The latest report on a VM. Its text is untrusted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Report<'a> {
    pub(crate) state: State,
    pub(crate) stage: &'static str,
    pub(crate) node: &'a str,
    pub(crate) detail: &'a str,
}

struct Row {
    name: String,
    state: State,
    stage: &'static str,
    node: String,
    detail: String,
    /// When the last report arrived, since the commit.
    reported: Duration,
}

/// Column widths. Names of VMs and nodes are ASCII.
#[derive(Clone, Copy)]
struct Layout {
    name: usize,
    stage: usize,
    node: Option<usize>,
}

pub(crate) struct Board {
    rows: BTreeMap<String, Row>,
}

impl Board {
    pub(crate) fn new<'a>(vms: impl Iterator<Item = &'a str>) -> Self {
        let row = |vm: &str| Row {
            name: cell(vm),
            state: State::Active,
            stage: "waiting",
            node: NOTHING.to_owned(),
            detail: String::new(),
            reported: Duration::ZERO,
        };
        Self { rows: vms.map(|vm| (vm.to_owned(), row(vm))).collect() }
    }

    pub(crate) fn update(&mut self, vm: &str, report: Report<'_>, elapsed: Duration) {
        let Some(row) = self.rows.get_mut(vm) else { return };
        row.state = report.state;
        row.stage = report.stage;
        row.reported = elapsed;
        row.node = cell(if report.node.is_empty() { NOTHING } else { report.node });
        // The reason for a failure is printed in full above the table.
        row.detail = if report.state == State::Active { cell(report.detail) } else { String::new() };
    }

    /// The header, and as many rows as fit.
    pub(crate) fn frame(&self, area: Area, elapsed: Duration) -> Vec<String> {
        let mut rows: Vec<&Row> = self.rows.values().collect();
        let space = area.rows.saturating_sub(1);
        let mut footer = None;
        if rows.len() > space {
            rows.sort_by_key(|row| row.state);
            let has_footer = space > 1;
            rows.truncate(space - usize::from(has_footer));
            footer = has_footer.then(|| format!("… and {}", count(self.rows.len() - rows.len(), "more VM")));
        }
        let layout = self.layout(area.columns);
        let fit = |text: String| clip(&text, area.columns).to_owned();
        let rows = rows.into_iter().map(|row| row.line(layout, area, elapsed));
        std::iter::once(fit(self.header(area.columns))).chain(rows).chain(footer.map(fit)).collect()
    }

    /// The rows that stay on the screen when the command ends.
    pub(crate) fn table(&self, area: Area, elapsed: Duration, shows_all: bool) -> Vec<String> {
        let layout = self.layout(area.columns);
        let key =
            |row: &&Row| format!("{} {}", row.stage, alike::pattern(&row.detail, &[&row.name, &row.node]));
        let mut lines = Vec::new();
        for group in alike::group(self.rows.values().collect(), shows_all, key) {
            lines.push(group.first.line(layout, area, elapsed));
            let others = group.others_text(|row| &row.name);
            lines.extend(others.map(|others| clip(&format!("  {others}"), area.columns).to_owned()));
        }
        lines
    }

    fn header(&self, columns: usize) -> String {
        let with = |state| self.rows.values().filter(|row| row.state == state).count() as u64;
        let failed = with(State::Failed);
        let total = self.rows.len() as u64;
        let done = failed + with(State::Good);
        let bar = if columns < BAR_COLUMNS { String::new() } else { format!("[{}] ", bar(done, total)) };
        let failed = if failed == 0 { String::new() } else { format!(", {failed} failed") };
        format!("rolling out {bar}{done}/{total}{failed}")
    }

    fn layout(&self, columns: usize) -> Layout {
        let widest = |of: fn(&Row) -> &str| self.rows.values().map(|row| of(row).len()).max().unwrap_or(0);
        let name = widest(|row| &row.name);
        let node = widest(|row| &row.node);
        let stage = widest(|row| row.stage).max(STAGE_WIDTH);
        let free = columns.saturating_sub(GAP + stage + GAP + ELAPSED_WIDTH);
        let beside_node = free.saturating_sub(GAP + node);
        if beside_node >= name.min(NAME_WIDTH_WITH_NODE) {
            Layout { name: name.min(beside_node), stage, node: Some(node) }
        } else {
            Layout { name: name.min(free.max(NAME_WIDTH_MIN)), stage, node: None }
        }
    }
}

impl Row {
    fn line(&self, layout: Layout, area: Area, elapsed: Duration) -> String {
        let (colour, elapsed) = match self.state {
            State::Active => (AnsiColor::Yellow, elapsed),
            State::Failed => (AnsiColor::Red, self.reported),
            State::Good => (AnsiColor::Green, self.reported),
        };
        let name = format!("{:1$}  ", shorten(&self.name, layout.name), layout.name);
        let node = layout.node.map_or_default(|width| format!("{:width$}  ", self.node));
        let stage = format!("{:1$}", self.stage, layout.stage);
        let line = format!("{name}{stage}  {node}{:>ELAPSED_WIDTH$}  {}", time(elapsed), self.detail);
        let line = clip(&line, area.columns).trim_end();
        match line.strip_prefix(&name).and_then(|rest| rest.strip_prefix(self.stage)) {
            Some(rest) => format!("{name}{}{rest}", paint(area.colour, colour.on_default(), self.stage)),
            None => line.to_owned(),
        }
    }
}

/// Omits the start of a long name, because VMs usually share their tenant and differ at the end.
fn shorten(name: &str, width: usize) -> String {
    match name.chars().count().saturating_sub(width) {
        0 => name.to_owned(),
        excess => std::iter::once('…').chain(name.chars().skip(excess + 1)).collect(),
    }
}

fn time(elapsed: Duration) -> String {
    match elapsed.as_secs() {
        seconds @ ..60 => format!("{seconds}s"),
        seconds @ 60..3600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        seconds => format!("{}h{:02}m", seconds / 3600, seconds / 60 % 60),
    }
}

#[cfg(test)]
mod tests {
    use unicode_width::UnicodeWidthStr as _;

    use super::*;

    fn board() -> Board {
        let mut board = Board::new(["shop/api", "shop/db", "shop/web", "shop/worker-eu-west"].into_iter());
        let detail = "日本語\u{1b}[2J\u{1b}]0;title\u{7} is\nfull";
        for (vm, state, stage, node, detail) in [
            ("shop/api", State::Good, "healthy", "alpha", ""),
            ("shop/db", State::Failed, "failed", "beta", "exited with status 3"),
            ("shop/web", State::Active, "placing", "", detail),
        ] {
            board.update(vm, Report { state, stage, node, detail }, Duration::from_secs(4));
        }
        board
    }

    fn frame(columns: usize, rows: usize) -> Vec<String> {
        board().frame(Area { columns, rows, colour: false }, Duration::from_secs(65))
    }

    #[test]
    fn time_stops_for_finished_vms() {
        insta::assert_snapshot!(frame(79, 23).join("\n"), @"
        rolling out [##########----------] 2/4, 1 failed
        shop/api             healthy   alpha      4s
        shop/db              failed    beta       4s
        shop/web             placing   -       1m05s  日本語 is full
        shop/worker-eu-west  waiting   -       1m05s
        ");
    }

    #[test]
    fn small_terminal_shows_unfinished_vms_without_nodes() {
        insta::assert_snapshot!(frame(29, 4).join("\n"), @"
        rolling out 2/4, 1 failed
        shop/web     placing    1m05s
        …er-eu-west  waiting    1m05s
        … and 2 more VMs
        ");
    }

    #[test]
    fn frame_fits_every_size() {
        for (columns, rows) in (0..70).flat_map(|columns| (1..7).map(move |rows| (columns, rows))) {
            let lines = frame(columns, rows);
            assert_eq!(lines.len(), rows.min(5), "{columns}x{rows}");
            assert!(lines.iter().all(|line| line.width() <= columns), "{columns}x{rows}: {lines:#?}");
        }
    }

    #[test]
    fn only_the_stage_is_coloured() {
        let lines = board().table(Area { columns: 79, rows: 1, colour: true }, Duration::ZERO, false);
        assert_eq!(lines[0], "shop/api             \u{1b}[32mhealthy\u{1b}[0m   alpha      4s");
    }

    #[test]
    fn time_has_at_most_two_units() {
        let times = [59, 60, 3599, 3725].map(|seconds| time(Duration::from_secs(seconds)));
        assert_eq!(times, ["59s", "1m00s", "59m59s", "1h02m"]);
    }
}
