//! The preview of a rollback, as the CLI and the dashboard show it.

use blixard_model::alike::{self, Alike};

use super::{age, flake_of, one_line, short_commit};
use crate::v1::RollbackPreview;

/// Names the deployments that a rollback undoes. `verb` is `undoing` or `would undo`.
pub fn rollback_heading(verb: &str, preview: &RollbackPreview, now_ms: u64) -> String {
    let Some(record) = &preview.deployment else { return format!("{verb} the latest deployment") };
    let facts = [("commit", short_commit(&record.commit)), ("by", record.by.clone())];
    let facts =
        facts.iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| format!("{name} {value}, "));
    let facts: String = facts.collect();
    let age = age(now_ms.saturating_sub(record.started_at_ms));
    let named = format!("deployment {} of {} ({facts}{age} ago)", record.number, flake_of(record));
    if preview.undone.contains(&record.number) {
        return one_line(&format!("{verb} {named}"));
    }
    let numbers: Vec<String> = preview.undone.iter().map(u64::to_string).collect();
    let plural = if numbers.len() == 1 { "" } else { "s" };
    one_line(&format!("{verb} deployment{plural} {}, to return to {named}", numbers.join(", ")))
}

/// What a rollback would change, and what it cannot restore. Unless `shows_all`, a change of many VMs is listed once.
pub fn rollback_preview(preview: &RollbackPreview, now_ms: u64, shows_all: bool) -> Vec<String> {
    let steps = preview.steps.iter().map(|step| {
        let before = step.generation_before.map_or_else(|| "-".to_owned(), |number| number.to_string());
        let renamed = match step.renamed_from.as_str() {
            "" => String::new(),
            name => format!(", renamed back from {name}"),
        };
        (step.vm.as_str(), format!("generation {before} -> {}{renamed}", step.generation))
    });
    let changes = preview
        .changes
        .iter()
        .filter_map(|line| line.split_once(": "))
        .map(|(vm, change)| (vm, change.to_owned()));
    let describe = |group: Alike<(&str, String)>| {
        let line = one_line(&format!("{}: {}", group.first.0, group.first.1));
        std::iter::once(line)
            .chain(group.others_text(|(vm, _)| vm).map(|others| format!("  {}", one_line(&others))))
    };
    let grouped = |lines: Vec<_>| alike::group(lines, shows_all, |(_, text): &(&str, String)| text.clone());
    let groups = grouped(steps.collect()).into_iter().chain(grouped(changes.collect()));
    let left = preview.not_restored.iter().map(|change| format!("not restored: {}", one_line(change)));
    std::iter::once(rollback_heading("would undo", preview, now_ms))
        .chain(groups.flat_map(describe))
        .chain(left)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_of_many_vms_is_listed_once() {
        let changes = (0..30).map(|index| format!("default/app{index}x: labels.release: b -> a")).collect();
        let preview = RollbackPreview { changes, ..RollbackPreview::default() };
        let lines = rollback_preview(&preview, 0, false);
        assert_eq!(lines[1], "default/app0x: labels.release: b -> a");
        assert!(lines[2].starts_with("  and 29 more like it") && lines.len() == 3, "{lines:?}");
        assert_eq!(rollback_preview(&preview, 0, true).len(), 31);
    }
}
