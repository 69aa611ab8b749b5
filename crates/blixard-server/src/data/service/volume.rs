//! `VolumeService`: list, delete, forget, choose, copy, export.

use std::collections::BTreeSet;

use blixard_api::hint::with_hint;
use blixard_api::v1::choose_data_request::Choice;
use blixard_api::v1::volume_service_server::VolumeService;
use blixard_api::v1::{
    AcceptDataRequest, ChooseDataRequest, ChooseDataResponse, CopyVolumesRequest, DeleteVolumeRequest,
    DeleteVolumeResponse, ExportVolumeRequest, ExportVolumeResponse, ForgetVolumesRequest,
    ForgetVolumesResponse, ForgottenVolume, ListVolumesRequest, ListVolumesResponse, Restore,
};
use blixard_convert::{encode_json, vm_id, volume_id, volume_view};
use blixard_core::access::state::TenantRole;
use blixard_core::data::state::LastBackup;
use blixard_core::deploy::generated_secrets;
use blixard_core::model::command::{
    Command, CopyRequest, DataChoice, DataCommand, OperationRequest, VolumeCommand,
};
use blixard_core::model::rejection::Rejection;
use blixard_core::model::{ClusterState, Desired, Phase, Run};
use blixard_core::vm::state::pending::restore_hint;
use blixard_model::{Backing, Epoch, NodeId, TenantName, VmId, VolumeId, VolumeName};
use tonic::{Request, Response, Status};

use super::DataApi;
use super::repository::hosts_for;
use crate::cluster::service::change::find as find_node;
use crate::service::{Reply, ResponseStream, parse_optional};
use crate::status;

impl DataApi {
    /// Has a VM's host take the files at the paths of its volumes as their data. Returns whether any had been replaced.
    /// A choice that the cluster itself waits for comes first, and needs no host. A running guest would keep writing to
    /// the earlier files.
    async fn accept_moved_data(&self, vm: &VmId) -> Result<bool, Status> {
        self.server.linearize().await?;
        let found = self.server.state.read(|state| {
            let run = state.vms.get(vm).map(|found| &found.run);
            if state.awaits_data_choice(vm)
                || matches!(run, Some(Run::Placed { phase: Phase::Running { .. }, .. }))
            {
                return None;
            }
            state.created_images(vm, |_| true).ok().filter(|(node, _)| state.data_host(vm, *node).is_ok())
        });
        let Some((node, volumes)) = found else { return Ok(false) };
        let request = AcceptDataRequest { vm: vm.to_string(), volumes: encode_json("volumes", &volumes)? };
        let response = self.hosts.data_of(node).await?.accept_data(request).await?;
        Ok(!response.get_ref().volumes.is_empty())
    }
}

fn forgotten(state: &ClusterState, vm: &VmId, name: VolumeName, node: NodeId) -> ForgottenVolume {
    let node = state.nodes.get(&node).map_or_default(|node| node.name.to_string());
    // Shared volumes have no record in the cluster state.
    let record = state.volumes_of(vm).find(|(known, _)| **known == name);
    let node = if record.is_some_and(|(_, record)| record.rbd.is_some()) { "Ceph".to_owned() } else { node };
    let (size_mib, instance) = record.map_or_default(|(_, record)| (record.size_mib, record.instance.0));
    let image = record.map_or_default(|(_, record)| record.image.clone());
    let volume = VolumeId { vm: vm.clone(), name }.to_string();
    ForgottenVolume { volume, node, size_mib, life: instance, image }
}

/// The host to which a VM's shares pin it once these volumes are abandoned. A state share then counts as an ordinary
/// writable share.
fn share_host_after_forget(state: &ClusterState, vm: &VmId, only: Option<&VolumeName>) -> Option<String> {
    // Most VMs have no writable share, and need no copy of the state.
    if !state.data.share_hosts.contains_key(vm) {
        return None;
    }
    let mut after = state.clone();
    if let Some(records) = after.volumes.get_mut(vm) {
        records.retain(|name, _| only.is_some_and(|only| only != name));
    }
    after.target_share_pin(vm).map(|host| state.name_of(host))
}

fn next_start_warnings(
    vm: &VmId,
    abandoned: &[ForgottenVolume],
    share_host: Option<&str>,
    backup: &LastBackup,
) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(host) = share_host {
        warnings.push(format!(
            "{vm} can still start only on {host}, which has the files of its shares; to start it elsewhere without \
             them, also run `blixard vm move {vm} --leave-directories`"
        ));
    }
    if !backup.is_unknown() {
        let keeps_files = share_host.is_some()
            || abandoned.iter().any(|volume| Backing::decode(&volume.image).is_in_place());
        let fact = if keeps_files { "has a backup" } else { "will start empty" };
        warnings.push(format!("{vm} {fact}; to get its data back, {}", restore_hint(vm, backup)));
    }
    warnings
}

#[tonic::async_trait]
impl VolumeService for DataApi {
    async fn list(&self, request: Request<ListVolumesRequest>) -> Reply<ListVolumesResponse> {
        let (ListVolumesRequest { tenant, stale }, caller) = self.server.called(request)?;
        let tenant = parse_optional::<TenantName>(&tenant)?;
        self.server.linearize_unless(stale).await?;
        let response = self.server.state.read(|state| {
            let is_listed = |vm: &VmId| tenant.as_ref().is_none_or(|tenant| tenant == vm.tenant());
            let vms: BTreeSet<&VmId> = state.volumes.keys().chain(state.abandoned.keys()).collect();
            let listed = vms.into_iter().filter(|vm| is_listed(vm) && caller.has_role_in(vm.tenant()));
            let volumes = listed.flat_map(|vm| {
                state.images_of(vm).map(|(name, volume)| {
                    volume_view(state, &VolumeId { vm: vm.clone(), name: name.clone() }, volume)
                })
            });
            let revision = state.applied.revision().0;
            let incarnation = state.incarnation().0;
            ListVolumesResponse { volumes: volumes.collect(), revision, incarnation }
        });
        Ok(Response::new(response))
    }

    async fn delete(&self, request: Request<DeleteVolumeRequest>) -> Reply<DeleteVolumeResponse> {
        let (request, caller) = self.server.called(request)?;
        let id = volume_id(&request.volume)?;
        let instance = request.life.map(Epoch);
        caller.audit_unless(request.dry_run);
        caller.audit_object(&id);
        caller.require(id.vm.tenant(), TenantRole::Deployer)?;
        self.server.linearize().await?;
        let checked = self.server.state.read(|state| {
            let volume = state.check_volume_deletion(&id, instance)?;
            Ok::<_, Rejection>((volume_view(state, &id, volume), volume.instance))
        });
        let (volume, instance) = checked.map_err(status::refused)?;
        if request.dry_run {
            return Ok(Response::new(DeleteVolumeResponse { volume: Some(volume), gone: false }));
        }
        let request_id = self.server.request_id(&request.request_id)?;
        let command = VolumeCommand::Delete { volume: id.clone(), instance: Some(instance) };
        self.server.ask_for(request_id, caller.principal(), Command::Volume(command)).await?;
        // Match the instance number as well as the name, because another instance of the volume may remain under the
        // same name.
        let gone = |state: &ClusterState| {
            state.images_of(&id.vm).all(|(name, volume)| *name != id.name || volume.instance != instance)
        };
        self.server.wait(request.wait_ms, gone).await?;
        let gone = self.server.state.read(gone);
        Ok(Response::new(DeleteVolumeResponse { volume: Some(volume), gone }))
    }

    async fn choose(&self, request: Request<ChooseDataRequest>) -> Reply<ChooseDataResponse> {
        let (request, caller) = self.server.called(request)?;
        let server = &self.server;
        let vm = vm_id(&request.vm)?;
        caller.require_on(&vm, TenantRole::Deployer)?;
        let (choice, detail) = match &request.choice {
            Some(Choice::Empty(true)) => (DataChoice::Empty, "empty"),
            Some(Choice::Current(true)) => (DataChoice::Current, "current"),
            Some(Choice::Node(name)) => {
                (DataChoice::Node(server.state.read(|state| find_node(state, name))?), name.as_str())
            }
            _ => return Err(Status::invalid_argument("a choice is required")),
        };
        caller.describe("volume choose", detail);
        if matches!(choice, DataChoice::Node(_))
            && !request.same_secrets
            && let Some(secret) = server.state.read(|state| generated_secrets::since_recovery(state, &vm))
        {
            let text = format!(
                "secret {secret} was generated after the recovery, so the images on {detail} were written with another value"
            );
            let hint = format!(
                "set that value with `blixard secret set {secret}`; if the data does not need it, pass `--same-secrets`"
            );
            return Err(with_hint(Status::failed_precondition(text), &hint));
        }
        let has_accepted = choice == DataChoice::Current && self.accept_moved_data(&vm).await?;
        let should_run = server
            .state
            .read(|state| state.vms.get(&vm).is_some_and(|found| found.desired == Desired::Running));
        let command = match (has_accepted, should_run) {
            (false, _) => Command::Data(DataCommand::Choose { vm, choice }),
            // This ends the delay after the failed start.
            (true, true) => Command::SetDesired { vm, desired: Desired::Running },
            (true, false) => return Ok(Response::new(ChooseDataResponse {})),
        };
        server.ask_for(server.request_id(&request.request_id)?, caller.principal(), command).await?;
        Ok(Response::new(ChooseDataResponse {}))
    }

    async fn copy(&self, request: Request<CopyVolumesRequest>) -> Reply<Restore> {
        let (request, caller) = self.server.called(request)?;
        let vm = vm_id(&request.vm)?;
        let from = vm_id(&request.from_vm)?;
        let volume = parse_optional(&request.volume)?;
        let snapshot = parse_optional(&request.snapshot)?;
        caller.audit_unless(request.dry_run);
        caller.describe("volume copy", &format!("from {from}"));
        caller.require(from.tenant(), TenantRole::Deployer)?;
        caller.require_on(&vm, TenantRole::Deployer)?;
        self.server.linearize().await?;
        let nodes = self.server.state.read(|state| {
            generated_secrets::check_copy(state, &vm, &from).map_err(status::refused)?;
            let mut nodes = hosts_for(state, &vm, &request.node)?;
            nodes.sort_by_key(|node| state.volumes_of(&from).all(|(_, volume)| volume.node != *node));
            Ok::<_, Status>(nodes)
        })?;
        let on = |node| {
            OperationRequest::Copy(CopyRequest {
                from: from.clone(),
                volume: volume.clone(),
                snapshot: snapshot.clone(),
                node,
            })
        };
        let copy = self.choose_request(&vm, nodes.into_iter().map(on))?;
        self.begin_restore(&caller, &request.request_id, &vm, copy, request.dry_run).await
    }

    type ExportStream = ResponseStream<ExportVolumeResponse>;

    async fn export(&self, request: Request<ExportVolumeRequest>) -> Reply<Self::ExportStream> {
        self.export_volume(request).await.map(Response::new)
    }

    async fn forget(&self, request: Request<ForgetVolumesRequest>) -> Reply<ForgetVolumesResponse> {
        let (request, caller) = self.server.called(request)?;
        let vm = vm_id(&request.vm)?;
        caller.audit_unless(request.dry_run);
        caller.audit_object(&vm);
        let name = parse_optional::<VolumeName>(&request.name)?;
        self.server.linearize().await?;
        let volumes: Vec<_> = self.server.state.read(|state| {
            let found = state.volumes_to_abandon(&vm, name.as_ref()).map_err(status::refused)?;
            Ok::<_, Status>(found.into_iter().map(|(name, node)| forgotten(state, &vm, name, node)).collect())
        })?;
        let warnings = self.server.state.read(|state| {
            let host = state.name_of(state.placement_ended_by_forget(&vm)?.0);
            Some(format!("{vm} may still be running on {host}, and would then run twice; make sure that {host} is powered off"))
        });
        let backup = self.server.state.read(|state| state.last_backup(&vm, self.server.clock.wall()));
        let share_host = self.server.state.read(|state| share_host_after_forget(state, &vm, name.as_ref()));
        let next_start = next_start_warnings(&vm, &volumes, share_host.as_deref(), &backup);
        if !request.dry_run {
            let request_id = self.server.request_id(&request.request_id)?;
            let command = VolumeCommand::Forget { vm, volume: name };
            self.server.ask_for(request_id, caller.principal(), Command::Volume(command)).await?;
        }
        let warnings = next_start.into_iter().chain(warnings).collect();
        Ok(Response::new(ForgetVolumesResponse { volumes, warnings }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vm_pinned_by_shares_does_not_start_empty() {
        let vm: VmId = "shop/doc".parse().unwrap();
        for backup in [LastBackup::Unknown, LastBackup::AgeMs(1)] {
            let text = next_start_warnings(&vm, &[], Some("n3"), &backup).concat();
            assert!(text.contains("only on n3") && text.contains("--leave-directories"), "{text}");
            assert!(!text.contains("start empty"), "{text}");
        }
        assert!(
            next_start_warnings(&vm, &[], None, &LastBackup::AgeMs(1)).concat().contains("will start empty")
        );
    }
}
