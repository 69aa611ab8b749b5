//! Detects the deployment of an older commit of a flake that has a name, for example from an outdated clone.
//!
//! The cluster does not have the repository's history, so commits are ordered by their time.

use blixard_model::VmId;

use crate::model::{ClusterState, FlakeCommit, FlakeName, NamedFlake};
use crate::ports::nix::LockedSource;

/// The commit of a source, if it is in a repository.
pub fn commit_of(source: &LockedSource) -> Option<FlakeCommit> {
    let rev = source.rev.as_ref().or_else(|| source.git.as_ref()?.dirty_rev.as_ref())?;
    Some(FlakeCommit { rev: rev.clone(), time: source.last_modified?, count: source.rev_count })
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("commit {commit} of flake \"{flake}\" is older than the deployed commit {deployed}")]
pub struct OlderCommit {
    flake: FlakeName,
    commit: String,
    deployed: String,
}

/// The flake's last commit that has changed or removed a VM, unless the VM records one itself. It does not once it is removed,
/// or after a deployment without a commit.
pub fn remembered<'a>(state: &'a ClusterState, flake: &NamedFlake, vm: &VmId) -> Option<&'a NamedFlake> {
    if state.vms.get(vm).and_then(|vm| vm.named.as_ref()).is_some_and(|named| named.commit.is_some()) {
        return None;
    }
    let records = state.rollouts.deployments.values().rev();
    let with_vm = records.filter(|record| record.steps.contains_key(vm) || record.removed.contains(vm));
    with_vm
        .filter_map(|record| record.named.as_ref())
        .find(|named| named.name == flake.name && named.commit.is_some())
}

/// Finds the newest of the `deployed` flakes with the same name, if `flake` is at an older commit.
pub fn find<'a>(
    flake: &NamedFlake,
    deployed: impl IntoIterator<Item = &'a NamedFlake>,
) -> Option<OlderCommit> {
    let commit = flake.commit.as_ref()?;
    let commits = deployed
        .into_iter()
        .filter(|named| named.name == flake.name)
        .filter_map(|named| named.commit.as_ref());
    let newest =
        commits.filter(|other| is_older(commit, other)).max_by_key(|other| (other.time, other.count))?;
    Some(OlderCommit {
        flake: flake.name.clone(),
        commit: abbreviated(commit),
        deployed: abbreviated(newest),
    })
}

/// A rebase gives several commits the same time, so the number of ancestors breaks a tie.
fn is_older(commit: &FlakeCommit, other: &FlakeCommit) -> bool {
    let fewer = commit.count.zip(other.count).is_some_and(|(ours, theirs)| ours < theirs);
    commit.time < other.time || (commit.time == other.time && fewer)
}

fn abbreviated(commit: &FlakeCommit) -> String {
    let suffix = if commit.rev.ends_with("-dirty") { "-dirty" } else { "" };
    format!("{:.12}{suffix}", commit.rev)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(rev: &str, time: u64, count: Option<u64>) -> NamedFlake {
        let commit = FlakeCommit { rev: rev.repeat(40), time, count };
        NamedFlake { name: "infra".parse().unwrap(), commit: Some(commit) }
    }

    #[test]
    fn error_names_both_commits() {
        let mut dirty = at("c", 30, None);
        dirty.commit.as_mut().unwrap().rev.push_str("-dirty");
        assert_eq!(
            find(&at("a", 10, Some(1)), &[dirty, at("b", 20, Some(2))]).unwrap().to_string(),
            r#"commit aaaaaaaaaaaa of flake "infra" is older than the deployed commit cccccccccccc-dirty"#
        );
    }

    #[test]
    fn commit_count_orders_only_equal_times() {
        let deployed = [at("b", 20, Some(5))];
        assert!(find(&at("a", 20, Some(4)), &deployed).is_some());
        for not_older in [at("b", 20, Some(5)), at("c", 20, None), at("d", 21, Some(1))] {
            assert_eq!(find(&not_older, &deployed), None);
        }
    }

    #[test]
    fn other_names_and_unknown_commits_are_not_older() {
        let shop = NamedFlake { name: "shop".parse().unwrap(), ..at("b", 20, None) };
        let unknown = NamedFlake { commit: None, ..at("b", 20, None) };
        assert_eq!(find(&unknown, &[at("b", 20, None)]), None);
        assert_eq!(find(&at("a", 10, None), &[shop, unknown]), None);
    }
}
