//! Keeps a guest in one host's `microvm.vms` from replacing another host's guest of the same name, and taking its data.

use blixard_model::VmId;
use blixard_model::text::one_line;

use super::validate::ValidatedVm;
use crate::model::ClusterState;

/// The hosts are names in the flake's `nixosConfigurations`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "VM {vm} is the guest of the host {}, and the guest of {} with the same name would replace it",
    one_line(deployed),
    one_line(declared)
)]
pub struct OtherHostsGuest {
    pub vm: VmId,
    pub deployed: String,
    pub declared: String,
}

/// `configurations` has the names of the flake's `nixosConfigurations`, if they are known.
pub fn conflicts(
    state: &ClusterState,
    vms: &[ValidatedVm],
    configurations: Option<&[String]>,
) -> Vec<OtherHostsGuest> {
    let conflict = |new: &ValidatedVm| {
        let declared = new.definition.runner.declared_in.clone()?;
        let present = state.vms.get(&new.vm)?;
        let deployed = state.target_spec(present)?.runner.declared_in.clone()?;
        let is_same_guest = deployed == declared || present.target_generation()?.closure.root == new.out;
        let is_host_gone = configurations.is_some_and(|names| !names.contains(&deployed));
        (!is_same_guest && !is_host_gone).then(|| OtherHostsGuest { vm: new.vm.clone(), deployed, declared })
    };
    vms.iter().filter_map(conflict).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use blixard_model::definition::RunnerFacts;
    use blixard_model::{Definition, NodeId};

    use super::*;
    use crate::deploy::notes;
    use crate::deploy::tests::validated;
    use crate::fixture::{Cluster, place, spec};
    use crate::model::command::DeployData;

    fn guest_of(host: &str) -> Definition {
        Definition {
            runner: RunnerFacts { declared_in: Some(host.to_owned()), ..RunnerFacts::default() },
            ..spec(100)
        }
    }

    fn is_refused(host: &str, runner: &str, configurations: Option<&[String]>) -> bool {
        let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
        cluster.deploy("dns", "a", guest_of("alpha"));
        !conflicts(&cluster.state, &[validated("dns", runner, guest_of(host))], configurations).is_empty()
    }

    #[test]
    fn other_guest_of_another_host_is_refused() {
        assert!(is_refused("beta", "b", None));
        assert!(is_refused("beta", "b", Some(&["alpha".to_owned(), "beta".to_owned()])));
    }

    #[test]
    fn guest_that_another_node_now_declares_gets_a_warning() {
        let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
        let [first, second] = [1, 2].map(|node| cluster.state.name_of(NodeId(node)));
        cluster.deploy("dns", "a", guest_of(&first));
        cluster.ok(place("dns", 1, 1));
        let warnings = |host: &str| {
            let vms = [validated("dns", "a", guest_of(host))];
            let found = notes::of(&cluster.state, &vms, &DeployData::default(), &BTreeSet::new());
            found.notes.into_iter().map(|note| note.text).collect::<Vec<_>>()
        };
        let warning = format!(
            "{second} now declares it, but it stays on {first}, and keeps its taps there; run `blixard vm move default/dns --to {second}`"
        );
        assert_eq!(warnings(&second), [warning]);
        assert!(warnings(&first).is_empty() && warnings("no-node").is_empty());
    }

    #[test]
    fn updated_moved_or_orphaned_guest_is_accepted() {
        assert!(!is_refused("alpha", "b", None));
        assert!(!is_refused("beta", "a", None));
        assert!(!is_refused("beta", "b", Some(&["beta".to_owned()])));
    }
}
