//! Problems with the protection of the cluster's keys, which only admins see.

use super::{ClusterView, Kind, LASTING_MS, Measurements, Problem, Problems};
use crate::model::ClusterState;

pub(super) fn find(view: &ClusterView<'_>, measured: &Measurements, found: &mut Problems) {
    if !view.grants.admin {
        return;
    }
    if let Some((summary, command)) = exposure(view.state) {
        found.add(Problem::of_cluster(Kind::Node, summary, command).about(&"former server").held(LASTING_MS));
    }
    for (id, _) in measured.iter().filter(|(_, measured)| measured.has_refused_backup) {
        let summary = "has refused a backup of the cluster, because it would not be encrypted; add `--recipient` or \
                       `--unencrypted` to the script that makes it, and run that there";
        let name = view.state.name_of(*id);
        found.add(Problem::of_node(Kind::ClusterBackup, &name, summary, "cluster backup --help"));
    }
}

/// The first key that a former server still has, and the command that replaces it.
fn exposure(state: &ClusterState) -> Option<(String, &'static str)> {
    let registry = &state.registry;
    if registry.authority_exposed {
        let waiting: Vec<_> =
            state.rotation_waits_for().into_iter().map(|node| state.name_of(node)).collect();
        let next = if waiting.is_empty() {
            "rotate it, and then the cluster key and the API's key".to_owned()
        } else {
            format!("its rotation waits for {}", waiting.join(", "))
        };
        let summary = format!("a former server has the key of the certificate authority; {next}");
        Some((summary, "cluster rotate-ca"))
    } else if registry.cluster_key_exposed {
        Some(("a former server has the cluster key".to_owned(), "cluster rotate-key"))
    } else if registry.api_key_exposed {
        let summary = "a former server has the API's key; rotating it revokes all API tokens";
        Some((summary.to_owned(), "cluster rotate-api-key"))
    } else {
        None
    }
}
