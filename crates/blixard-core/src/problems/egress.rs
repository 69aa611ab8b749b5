//! The connections that the default outbound limit has refused.

use std::collections::BTreeMap;

use blixard_model::definition::Egress;

use super::{ClusterView, Kind, LASTING_MS, Measurements, Problem, Problems};

/// A guest with `egress = "none"` is meant to be refused. Only a VM's host speaks for it.
pub(super) fn find(view: &ClusterView<'_>, measured: &Measurements, found: &mut Problems) {
    let mut refused = BTreeMap::new();
    for (host, measured) in measured {
        for (id, address) in &measured.refused_connections {
            if let Some(vm) = view.state.vms.get(id)
                && vm.run.host() == Some(*host)
                && let Some(network) = view.state.target_spec(vm).and_then(|spec| spec.network.as_ref())
                && network.limit() == Egress::Internet
                && !network.allow_to.iter().any(|allowed| allowed.contains(*address))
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
        found.add(Problem::of_vm(Kind::Network, id, summary, &format!("vm show {id}")).held(LASTING_MS));
    }
}
