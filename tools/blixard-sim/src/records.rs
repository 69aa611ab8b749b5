//! Checks that a guest always finds the last record that it has written, on whichever host it runs.

use std::collections::BTreeMap;
use std::sync::Arc;

use blixard_fakes::volumes::contract::Fixture as _;
use blixard_model::VmId;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::invariants::Violation;
use crate::profile::FaultProfile;
use crate::shared::Shared;

const IMAGE: &str = "data.img";

/// VMs 1 to 3 can move live, and 2 to 4 have a volume.
pub(crate) fn adapt_spec(profile: &FaultProfile, vm: u64, spec: &mut Value) {
    if !profile.has_moves {
        return;
    }
    let Some(spec) = spec.as_object_mut() else { return };
    spec.insert("liveMigration".to_owned(), json!(vm <= 3));
    if vm >= 2 {
        spec.insert("volumes".to_owned(), json!([{ "name": "data", "image": IMAGE, "sizeMib": 16 }]));
    }
}

/// The last record of each VM. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Records(Arc<Mutex<BTreeMap<VmId, u64>>>);

impl Records {
    /// Lets every executing guest write its next record.
    pub(crate) fn write(&self, shared: &Shared) {
        if !shared.profile.has_moves {
            return;
        }
        let mut records = self.0.lock();
        for (&node, machine) in &*shared.sim_machines {
            for vm in machine.running().into_iter().map(|run| run.vm) {
                let Some(image) = machine.volumes().read(&vm, IMAGE) else { continue };
                let (found, last) = (image.text.parse().unwrap_or(0), records.entry(vm.clone()).or_default());
                if found != *last {
                    shared.invariants.violate(Violation::StaleVolume {
                        vm: vm.to_string(),
                        node,
                        records: [found, *last],
                    });
                }
                *last += 1;
                machine.volumes().write(&vm, IMAGE, &last.to_string());
            }
        }
    }
}
