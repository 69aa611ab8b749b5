//! Finds the changes that a boot would apply, but a switch may not. See docs/design/switching.md.

use std::collections::BTreeSet;

use blixard_model::text::one_line;
use blixard_model::{StorePath, VmId};

use super::closure_diff::{Change, differences, unit_changes};
use crate::model::ClusterState;
use crate::model::command::{DeployRollout, Note, VmDefinition};
use crate::ports::nix::GuestContents;
use crate::vm::rules::switch::boot_view;

/// The most files or units that one warning names.
const NAMED_MAX: usize = 10;

/// A running guest that a deployment is expected to switch to another runner.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunnerSwitch {
    /// The VM, or its group.
    pub workload: VmId,
    pub from: StorePath,
    pub to: StorePath,
}

/// Replicas with the same runner are one entry.
pub fn switches(
    state: &ClusterState,
    vms: &[VmDefinition],
    rollout: &DeployRollout,
) -> BTreeSet<RunnerSwitch> {
    vms.iter().filter_map(|next| switch_of(state, next, rollout)).collect()
}

fn switch_of(state: &ClusterState, next: &VmDefinition, rollout: &DeployRollout) -> Option<RunnerSwitch> {
    let workload = state.workload_of(&next.vm);
    if !next.spec.switches() || rollout.settings_of(workload).rollout.protection.rollback_data {
        return None;
    }
    let vm = state.vms.get(&next.vm)?;
    let running = vm.generations.get(&vm.run.generation()?)?;
    if running.closure == next.closure || boot_view(state.specs.get(&running.spec)?) != boot_view(&next.spec)
    {
        return None;
    }
    Some(RunnerSwitch {
        workload: workload.clone(),
        from: running.closure.root.clone(),
        to: next.closure.root.clone(),
    })
}

/// `old` is `None` if the builder does not have the running guest's runner.
pub fn warnings(workload: &VmId, old: Option<&GuestContents>, new: &GuestContents) -> Vec<Note> {
    let warning = |text: &str| Note::warning(workload, one_line(text));
    let Some(old) = old else {
        return vec![warning(
            "the builder lacks the running generation, so it cannot list the changes that a switch does not apply; \
             deploy with `--restart` to apply all",
        )];
    };
    let files: Vec<_> = differences(&old.files, &new.files)
        .filter(|(path, change)| {
            let contents = if *change == Change::Removed { old } else { new };
            contents.unwatched_files.contains(*path)
        })
        .map(|(path, _)| path.clone())
        .collect();
    let units: Vec<_> = unit_changes(old, new)
        .into_iter()
        .filter(|unit| unit.change == Change::Changed && new.kept_units.contains(&unit.name))
        .map(|unit| unit.name)
        .collect();

    let mut warnings = Vec::new();
    if !files.is_empty() {
        warnings.push(warning(&format!(
            "a switch restarts no unit for the change of {}, so a running program may keep the old settings; \
             deploy with `--restart`, or add the file to a unit's `restartTriggers`",
            list(&files)
        )));
    }
    if !units.is_empty() {
        warnings.push(warning(&format!(
            "a switch does not restart {}, as with `restartIfChanged = false`; deploy with `--restart` to apply the \
             change",
            list(&units)
        )));
    }
    warnings
}

fn list(names: &[String]) -> String {
    match names.split_at_checked(NAMED_MAX) {
        Some((named, others)) if !others.is_empty() => {
            format!("{} and {} more", named.join(", "), others.len())
        }
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `@1` and `@2` stand for two hashes.
    fn contents(listing: &str) -> GuestContents {
        GuestContents::parse(&listing.replace("@1", &"1".repeat(64)).replace("@2", &"2".repeat(64)))
    }

    fn unwatched(hash: &str, name: &str) -> String {
        format!("file {hash} /etc/{name}\nunwatched /etc/{name}\n")
    }

    fn texts(old: Option<&str>, new: &str) -> Vec<String> {
        let found = warnings(&"default/app".parse().unwrap(), old.map(contents).as_ref(), &contents(new));
        found.into_iter().map(|note| note.text).collect()
    }

    #[test]
    fn changed_added_and_removed_files_are_named() {
        let old = [unwatched("@1", "a b"), unwatched("@1", "removed"), unwatched("@1", "same")].concat();
        let new = [unwatched("@2", "a b"), unwatched("@1", "added"), unwatched("@1", "same")].concat();
        let [text] = &texts(Some(&old), &new)[..] else { panic!() };
        assert!(text.contains("change of /etc/a b, /etc/added, /etc/removed, so"), "{text}");
    }

    #[test]
    fn file_that_becomes_a_trigger_is_not_named() {
        assert_eq!(texts(Some(&unwatched("@1", "a")), "file @2 /etc/a"), [""; 0]);
    }

    #[test]
    fn kept_unit_is_named_only_if_it_changes() {
        let old = "unit @1 vault.service.d/overrides.conf\nunit @1 same.service\nunit @1 nginx.service";
        let new = "unit @2 vault.service.d/overrides.conf\nunit @1 same.service\nunit @2 nginx.service\n\
                   unit @1 added.service\nkept vault.service\nkept same.service\nkept added.service";
        let [text] = &texts(Some(old), new)[..] else { panic!() };
        assert!(text.contains("does not restart vault.service, as"), "{text}");
        assert_eq!(texts(Some(new), new), [""; 0]);
    }

    #[test]
    fn long_list_is_cut() {
        let lines: Vec<_> = (10..22).map(|number| unwatched("@1", &number.to_string())).collect();
        let [text] = &texts(Some(""), &lines.concat())[..] else { panic!() };
        assert!(text.contains("/etc/19 and 2 more,"), "{text}");
    }

    #[test]
    fn missing_runner_is_not_taken_for_no_change() {
        let [text] = &texts(None, "")[..] else { panic!() };
        assert!(text.contains("cannot list the changes"), "{text}");
    }
}
