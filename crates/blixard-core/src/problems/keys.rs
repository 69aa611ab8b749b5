//! Problems with the protection of the cluster's keys, which only admins see.

use super::{ClusterView, Kind, Measurements, Problem, Problems, Subject};

pub(super) fn find(view: &ClusterView<'_>, measured: &Measurements, found: &mut Problems) {
    if !view.grants.admin {
        return;
    }
    for (id, _) in measured.iter().filter(|(_, measured)| measured.has_refused_backup) {
        let summary = "has refused a backup of the cluster, because it would not be encrypted; add `--recipient` or \
                       `--unencrypted` to the script that makes it, and run that there";
        let subject = Subject::Node(view.state.name_of(*id));
        found.add(Problem::new(Kind::ClusterBackup, subject, summary, "cluster backup --help"));
    }
}
