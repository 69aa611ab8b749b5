//! The connections that the default outbound limit has refused.

use std::collections::BTreeMap;

use blixard_model::definition::{Egress, Network};

use super::{ClusterView, Kind, LASTING_MS, Measurements, Problem, Problems, Subject};

/// A guest with `egress = "none"` is meant to be refused. Only a VM's host speaks for it.
pub(super) fn find(view: &ClusterView<'_>, measured: &Measurements, found: &mut Problems) {
    let mut refused = BTreeMap::new();
    for (host, measured) in measured {
        for (id, address) in &measured.refused_connections {
            let vm = view.state.vms.get(id).filter(|vm| vm.run.host() == Some(*host));
            let network = vm.and_then(|vm| view.state.target_spec(vm)?.network.as_ref());
            let is_allowed =
                |network: &Network| network.allow_to.iter().any(|allowed| allowed.contains(*address));
            if let Some(network) =
                network.filter(|network| network.limit() == Egress::Internet && !is_allowed(network))
            {
                refused.entry(id).or_insert_with(|| network.allow_to.clone()).insert(*address);
            }
        }
    }
    for (id, allowed) in refused {
        let addresses: Vec<_> =
            allowed.iter().map(|address| format!("\"{}\"", address.to_string().trim_suffix("/32"))).collect();
        let summary = format!(
            "was refused a connection to a private address; to allow it, set `blixard.vm.network.allowTo = [ {} ];`",
            addresses.join(" ")
        );
        found.add(
            Problem::new(Kind::Network, Subject::Vm(id.clone()), summary, &format!("vm show {id}"))
                .held(LASTING_MS),
        );
    }
}
