//! `VolumeService.Copy`.

use blixard_api::v1::{CopyVolumesRequest, Restore};
use blixard_convert::vm_id;
use blixard_core::access::state::TenantRole;
use blixard_core::deploy::generated_secrets;
use blixard_core::model::command::{CopyRequest, OperationRequest};
use tonic::{Request, Status};

use super::repository::hosts_for;
use super::{DataApi, refused};
use crate::service::{Reply, parse_optional};

impl DataApi {
    pub(super) async fn copy_volumes(&self, request: Request<CopyVolumesRequest>) -> Reply<Restore> {
        let (request, caller) = self.server.called(request)?;
        let (vm, from) = (vm_id(&request.vm)?, vm_id(&request.from_vm)?);
        let (volume, snapshot) = (parse_optional(&request.volume)?, parse_optional(&request.snapshot)?);
        caller.audit_unless(request.dry_run);
        caller.describe("volume copy", &format!("from {from}"));
        caller.require(from.tenant(), TenantRole::Deployer)?;
        caller.require_on(&vm, TenantRole::Deployer)?;
        self.server.linearize().await?;
        let nodes = self.server.state.read(|state| {
            generated_secrets::check_copy(state, &vm, &from).map_err(refused)?;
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
}
