//! Warns of the changes that a switch of a running guest may not apply.

use blixard_core::deploy::switch_gaps::{self, RunnerSwitch};
use blixard_core::model::command::Note;

use super::{Built, Resolved};

impl Resolved {
    pub(crate) async fn switch_warnings(&self, built: &Built) -> Vec<Note> {
        let switches =
            self.server.state.read(|state| switch_gaps::switches(state, &built.vms, &built.flake.rollout));
        let mut warnings = Vec::new();
        for RunnerSwitch { workload, from, to } in switches {
            // The guest module puts the listing into the runner itself. A runner of another kind has none.
            let Some(new) = self.builder.store.guest_contents(to.clone(), vec![to]).await else { continue };
            let old = self.builder.store.guest_contents(from.clone(), vec![from]).await;
            warnings.extend(switch_gaps::warnings(&workload, old.as_ref(), &new));
        }
        warnings
    }
}
