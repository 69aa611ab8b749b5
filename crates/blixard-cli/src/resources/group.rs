//! Groups of replicas.
//!
//! The daemon's methods take only the names of VMs. A name is looked up as a group after the daemon has not found a VM
//! with it, so commands on other VMs do not list the VMs.

use std::io::Write;

use blixard_api::v1::vm_service_client::VmServiceClient;
use blixard_api::v1::{self, GetVmRequest, ListVmsRequest, VmStatus};
use blixard_api::view::Label as _;
use blixard_model::VmId;
use serde::Serialize;
use tonic::Code;

use super::vm::Vm;
use crate::connect::Channel;
use crate::error::Result;
use crate::output::json;
use crate::session::call;

/// A group with at least one replica.
pub(crate) struct Group {
    pub(crate) name: VmId,
    /// In the order of their indexes.
    pub(crate) replicas: Vec<(VmId, v1::Vm)>,
}

impl Group {
    /// Finds a group in a list of VMs. Replicas that are being deleted count only if all are.
    pub(crate) fn among(vms: &[v1::Vm], name: &VmId) -> Option<Self> {
        let text = name.to_string();
        let members = vms.iter().filter(|vm| vm.group == text);
        let mut replicas: Vec<(VmId, v1::Vm)> =
            members.filter_map(|vm| Some((vm.vm.parse().ok()?, vm.clone()))).collect();
        if replicas.iter().any(|(_, vm)| vm.status() != VmStatus::Deleting) {
            replicas.retain(|(_, vm)| vm.status() != VmStatus::Deleting);
        }
        replicas.sort_by_key(|(_, vm)| (vm.vm.len(), vm.vm.clone()));
        (!replicas.is_empty()).then(|| Self { name: name.clone(), replicas })
    }

    /// Asks the daemon for a group. An error counts as no group, because the caller's own request reports it.
    pub(crate) async fn find(mut vms: VmServiceClient<Channel>, name: &VmId) -> Option<Self> {
        let request = ListVmsRequest { tenant: name.tenant().to_string(), stale: false };
        Self::among(&vms.list(call(request)).await.ok()?.get_ref().vms, name)
    }

    /// The first healthy replica, or else the first that runs, or else the first; and a line that names it.
    pub(crate) fn choose(&self) -> Option<(VmId, String)> {
        let rank = |vm: &v1::Vm| (vm.status() != VmStatus::Healthy, vm.running_generation.is_none());
        let (id, vm) = self.replicas.iter().min_by_key(|(_, vm)| rank(vm))?;
        let line = match vm.status() {
            VmStatus::Healthy => format!("using {id}, the first healthy replica of {}", self.name),
            _ => format!("using {id} ({}); no replica of {} is healthy", vm.status().label(), self.name),
        };
        Some((id.clone(), line))
    }

    pub(crate) fn views(&self) -> impl Iterator<Item = Vm> {
        self.replicas.iter().map(|(_, vm)| Vm::from(vm.clone()))
    }
}

/// Replaces the name of a group with that of one replica, and returns a line that says which.
pub(crate) async fn choose_replica(mut vms: VmServiceClient<Channel>, name: &mut VmId) -> Option<String> {
    let known = vms.get(call(GetVmRequest { vm: name.to_string(), stale: true })).await;
    if known.err()?.code() != Code::NotFound {
        return None;
    }
    let (replica, line) = Group::find(vms, name).await?.choose()?;
    *name = replica;
    Some(line)
}

/// Writes `{"group": NAME, "vms": […]}`, with the JSON that the command prints for each replica.
pub(crate) fn write_json<T: Serialize>(out: &mut dyn Write, group: &Group, vms: &[T]) -> Result {
    #[derive(Serialize)]
    struct Replicas<'a, T> {
        group: &'a VmId,
        vms: &'a [T],
    }
    json::write(out, &Replicas { group: &group.name, vms })
}
