//! Aligned columns that fit the terminal.

use std::io::{self, Write as _};

use blixard_api::view::truncate;

use super::Out;
use crate::terminal::{has_colour, paint};

/// Spaces between columns.
const GAP: usize = 3;
/// Spaces between columns of a table that is too wide.
const NARROW_GAP: usize = 2;
/// The first column is not shortened below this width, and other names not below [`WIDTH_MIN`].
const FIRST_WIDTH_MIN: usize = 16;
const WIDTH_MIN: usize = 8;
/// The headings of the columns with names, which may be shortened. A figure, a time or an address would become useless.
const NAME_COLUMNS: [&str; 22] = [
    "REPOSITORY",
    "NAME",
    "VM",
    "VOLUME",
    "NODE",
    "TENANT",
    "FROM",
    "TO",
    "WOULD MOVE TO",
    "USER",
    "BY",
    "USED BY",
    "USE",
    "OBJECT",
    "ACTION",
    "SOURCE",
    "URL",
    "ROLES",
    "PORTS",
    "SCHEDULE",
    "TRIGGER",
    "PUBLIC KEY",
];
/// Minimum width of a table's last, free-text column. If less room is left, long cells are printed on their own lines.
const LAST_WIDTH_MIN: usize = 30;
/// The headings of free-text columns, whose cells can be printed on their own line because they make sense without the
/// heading.
const FREE_TEXT_COLUMNS: [&str; 5] = ["REASON", "NOTE", "STATE", "RUNNER", "IMAGE"];
/// The headings of the table columns whose cells are coloured by status.
const STATUS_COLUMNS: [&str; 3] = ["STATUS", "STATE", "OUTCOME"];

pub(crate) struct Table<const N: usize> {
    heading: [&'static str; N],
    rows: Vec<[String; N]>,
    hidden: Vec<&'static str>,
    wide_only: &'static [&'static str],
}

/// A visible column of a table.
struct Column {
    index: usize,
    heading: &'static str,
    width: usize,
    gap: usize,
}

impl<const N: usize> Table<N> {
    pub(crate) fn new(heading: [&'static str; N]) -> Self {
        Self { heading, rows: Vec::new(), hidden: Vec::new(), wide_only: &[] }
    }

    pub(crate) fn row(&mut self, row: [String; N]) {
        self.rows.push(row);
    }

    /// Hides the columns with these headings.
    pub(crate) fn hide(&mut self, headings: &[&'static str]) {
        self.hidden.extend(headings);
    }

    /// Shows the columns with these headings only with `-o wide`.
    pub(crate) const fn wide_only(&mut self, headings: &'static [&'static str]) {
        self.wide_only = headings;
    }

    pub(crate) fn write(&self, out: &mut Out<'_>) -> io::Result<()> {
        self.write_heading(out)?;
        self.write_rows(out, |_| true)
    }

    pub(crate) fn write_heading(&self, out: &mut Out<'_>) -> io::Result<()> {
        let columns = self.layout(out);
        let text = line(out, &columns, &self.heading.map(str::to_owned));
        let text = paint(has_colour(out.terminal), anstyle::Style::new().bold(), &text);
        writeln!(out, "{text}")
    }

    /// Writes only the selected rows of the table, with the column widths that all rows need.
    pub(crate) fn write_rows(
        &self,
        out: &mut Out<'_>,
        is_selected: impl Fn(usize) -> bool,
    ) -> io::Result<()> {
        let columns = self.layout(out);
        let Some((last, others)) = columns.split_last() else { return Ok(()) };
        for (_, row) in self.rows.iter().enumerate().filter(|(index, _)| is_selected(*index)) {
            let tail = row.get(last.index).map_or("", String::as_str);
            let text = match out.max_width() {
                Some(width)
                    if FREE_TEXT_COLUMNS.contains(&last.heading)
                        && last.width < LAST_WIDTH_MIN
                        && tail.chars().count() > last.width =>
                {
                    format!("{}\n  {}", line(out, others, row), truncate(tail, width.saturating_sub(2)))
                }
                _ => line(out, &columns, row),
            };
            writeln!(out, "{text}")?;
        }
        Ok(())
    }

    /// Sizes the visible columns.
    fn layout(&self, out: &Out<'_>) -> Vec<Column> {
        let is_hidden = |name| self.hidden.contains(&name) || !out.wide && self.wide_only.contains(&name);
        let visible = self.heading.into_iter().enumerate().filter(|(_, name)| !is_hidden(*name));
        let column = |index: usize, heading: &'static str| {
            let cells = self.rows.iter().filter_map(|row| row.get(index)).map(|cell| cell.chars().count());
            Column { index, heading, width: cells.fold(heading.len(), usize::max), gap: GAP }
        };
        let mut columns: Vec<Column> = visible.map(|(index, heading)| column(index, heading)).collect();
        if let Some(max_width) = out.max_width().filter(|max_width| total_width(&columns) > *max_width) {
            shrink(&mut columns, max_width);
        }
        columns
    }
}

fn total_width(columns: &[Column]) -> usize {
    let visible = columns.iter().filter(|column| column.width > 0);
    visible.enumerate().map(|(index, column)| column.width + if index > 0 { column.gap } else { 0 }).sum()
}

/// Shrinks a table to `max_width`. Narrows the gaps between columns first, then free text, and then names. The first
/// column holds names that users copy, so it shrinks last. If that is not enough, the rightmost columns are left out.
fn shrink(columns: &mut Vec<Column>, max_width: usize) {
    for column in columns.iter_mut() {
        column.gap = NARROW_GAP;
    }
    let mut free_text = columns.pop_if(|last| FREE_TEXT_COLUMNS.contains(&last.heading));
    let least =
        |columns: &[Column]| columns.iter().map(|column| column.least_width() + NARROW_GAP).sum::<usize>();
    while columns.len() > 1 && least(columns) > max_width + NARROW_GAP {
        columns.pop();
    }
    while total_width(columns) > max_width {
        let shrinkable = columns.iter_mut().filter(|column| column.width > column.least_width());
        let Some(widest) = shrinkable.max_by_key(|column| (column.index > 0, column.width)) else { break };
        widest.width -= 1;
    }
    if let Some(last) = &mut free_text {
        let room = max_width.saturating_sub(total_width(columns) + NARROW_GAP);
        last.width = if room < last.heading.len() { 0 } else { last.width.min(room) };
    }
    columns.extend(free_text);
}

impl Column {
    fn least_width(&self) -> usize {
        if !NAME_COLUMNS.contains(&self.heading) {
            return self.width;
        }
        self.width.min(self.heading.len().max(if self.index == 0 { FIRST_WIDTH_MIN } else { WIDTH_MIN }))
    }

    /// A name loses its middle, because VMs differ in their tenant or in the number at their end.
    fn fit(&self, cell: &str) -> String {
        let length = cell.chars().count();
        if length <= self.width || !NAME_COLUMNS.contains(&self.heading) {
            return truncate(cell, self.width);
        }
        let tail = cell.chars().skip(length - self.width / 2);
        truncate(cell, self.width - self.width / 2).chars().chain(tail).collect()
    }
}

fn line(out: &Out<'_>, columns: &[Column], row: &[String]) -> String {
    let mut line = String::new();
    for column in columns.iter().filter(|column| column.width > 0) {
        let cell = column.fit(row.get(column.index).map_or("", String::as_str));
        let padding = column.width.saturating_sub(cell.chars().count()) + column.gap;
        line.push_str(&if STATUS_COLUMNS.contains(&column.heading) { out.status(&cell) } else { cell });
        line.extend(std::iter::repeat_n(' ', padding));
    }
    line.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::terminal::{Columns, Terminal};

    fn written(columns: Option<Columns>) -> String {
        let mut table = Table::new(["NAME", "NODE", "REASON"]);
        table.row(["default/hello", "ä", ""].map(str::to_owned));
        let reason = "no eligible node: n1 does not match the constraint zone in [b]";
        table.row(["a", "node-with-a-long-name", reason].map(str::to_owned));
        let mut text = Vec::new();
        let terminal = columns.map(|columns| Terminal::new(columns, None, None));
        table.write(&mut Out { terminal, ..Out::piped(&mut text) }).unwrap();
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn piped_table_is_never_truncated() {
        insta::assert_snapshot!(written(None), @"
        NAME            NODE                    REASON
        default/hello   ä
        a               node-with-a-long-name   no eligible node: n1 does not match the constraint zone in [b]
        ");
    }

    #[test]
    fn last_column_is_truncated_first() {
        insta::assert_snapshot!(written(Some(|| 80)), @"
        NAME           NODE                   REASON
        default/hello  ä
        a              node-with-a-long-name  no eligible node: n1 does not match the c…
        ");
    }

    #[test]
    fn narrow_terminal_moves_last_column_below_row() {
        insta::assert_snapshot!(written(Some(|| 40)), @"
        NAME           NODE
        default/hello  ä
        a              node-with-a-long-name
          no eligible node: n1 does not match t…
        ");
    }

    #[test]
    fn tiny_terminal_keeps_names_intact() {
        assert!(written(Some(|| 0)).contains("default/hello"));
    }
}
