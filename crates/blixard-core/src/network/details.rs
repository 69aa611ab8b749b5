//! What the network map says about a VM because of its own generation or a rename. Hosts before version 12 ignore it.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::VmId;
use blixard_model::settings::Speaks;
use serde::{Deserialize, Serialize};

use crate::model::{ClusterState, Vm};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VmDetails {
    /// The other names of the VM or its group.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub aliases: BTreeSet<VmId>,
    /// The other names of a replica itself.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub replica_aliases: BTreeSet<VmId>,
    /// The ports on which the running generation speaks another protocol than their routes say, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub speaks: BTreeMap<String, Speaks>,
    /// The guest's ports that are behind a sign-in, even if no domain leads to them now.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub signed_in: BTreeSet<u16>,
}

impl VmDetails {
    /// `vm` is the record of `owner` or of its second instance. `served` is its [`super::map::MapVm::served`].
    pub(super) fn of(
        state: &ClusterState,
        owner: &VmId,
        vm: &Vm,
        served: &BTreeMap<String, u16>,
    ) -> Option<Self> {
        let workload = state.workload_of(owner);
        let generation = vm.generations.get(&vm.run.generation().unwrap_or(vm.target))?;
        let spec = state.specs.get(&generation.spec)?;
        let http = &state.settings_of(generation).data.http;
        let mut details = Self {
            aliases: state.ingress.aliases.get(workload).cloned().unwrap_or_default(),
            ..Self::default()
        };
        if let Some(index) =
            owner.name().as_str().strip_prefix(workload.name().as_str()).filter(|index| !index.is_empty())
        {
            details.replica_aliases =
                details.aliases.iter().flat_map(|alias| format!("{alias}{index}").parse()).collect();
        }
        let with_auth = http.iter().filter(|(_, route)| route.auth.is_some());
        details.signed_in.extend(with_auth.filter_map(|(name, _)| Some(spec.ports.get(name)?.port)));
        for (name, number) in served {
            let renamed = || spec.ports.iter().find(|(_, port)| port.port == *number);
            let (known_as, _) = spec.ports.get_key_value(name).or_else(renamed)?;
            let speaks = http.get(known_as).map_or_default(|route| route.speaks);
            if speaks != state.ingress.http_of(workload, name).speaks {
                details.speaks.insert(name.clone(), speaks);
            }
            if state.ingress.guards(workload, name).iter().any(|guard| guard.auth().is_some()) {
                details.signed_in.insert(*number);
            }
        }
        Some(details)
    }

    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
