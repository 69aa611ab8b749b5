//! `VolumeImportService`: receives a disk from a local caller and stores it for the next start of its VM.
//!
//! The caller reads the file and sends its contents, so the daemon never opens a path on a caller's behalf. The
//! cluster is not involved: the volume gets its record when the VM is placed.

use blixard_api::hint::with_hint;
use blixard_api::v1::import_volume_request::{Extent, Header, Part};
use blixard_api::v1::volume_import_service_server::{VolumeImportService, VolumeImportServiceServer};
use blixard_api::v1::{ImportVolumeRequest, ImportVolumeResponse};
use blixard_convert::volume_id;
use blixard_core::ports::volumes::{Import, VolumeError};
use blixard_model::{VmId, chain};
use futures_util::{Stream, StreamExt as _};
use tonic::{Request, Response, Status, Streaming};

use crate::Host;

/// Creates a node's gRPC service for volume imports. A node without the host role refuses every import, and names the
/// right node.
pub fn service(host: Option<Host>) -> VolumeImportServiceServer<ImportApi> {
    VolumeImportServiceServer::new(ImportApi { host })
}

/// The gRPC service that imports disk images as volumes.
#[derive(Clone)]
pub struct ImportApi {
    host: Option<Host>,
}

#[tonic::async_trait]
impl VolumeImportService for ImportApi {
    async fn import(
        &self,
        request: Request<Streaming<ImportVolumeRequest>>,
    ) -> Result<Response<ImportVolumeResponse>, Status> {
        let path = receive(self.host.as_ref(), request.into_inner()).await?;
        Ok(Response::new(ImportVolumeResponse { path }))
    }
}

async fn receive(
    host: Option<&Host>,
    messages: impl Stream<Item = Result<ImportVolumeRequest, Status>> + Unpin,
) -> Result<String, Status> {
    let mut parts = messages.map(|message| message.map(|message| message.part));
    let Some(Part::Header(header)) = parts.next().await.transpose()?.flatten() else {
        return Err(Status::invalid_argument("an import must begin with a header"));
    };
    let Header { volume, node, size_bytes: size, replace } = header;
    let volume = volume_id(&volume)?;
    let Some(host) = host.filter(|host| host.name == node) else {
        let status =
            Status::failed_precondition(format!("volume {volume} belongs on {node}, not on this node"));
        return Err(with_hint(status, &format!("copy the file to {node} and run the same command there")));
    };
    check_stopped(host, &volume.vm).await?;
    let import = Import { volume: volume.clone(), size, replace };
    let mut writer = host.volumes.import(import).await.map_err(|error| status(&error))?;
    loop {
        match parts.next().await.transpose()?.flatten() {
            Some(Part::Extent(Extent { offset, data })) => {
                if offset.checked_add(data.len() as u64).is_none_or(|end| end > size) {
                    let text = format!("the extent at {offset} ends beyond the disk's {size} bytes");
                    return Err(Status::invalid_argument(text));
                }
                writer.write(offset, data.into()).await.map_err(|error| status(&error))?;
            }
            Some(Part::End(_)) => break,
            Some(Part::Header(_)) | None => {
                return Err(Status::aborted("the disk was not sent completely; nothing was imported"));
            }
        }
    }
    // Importing a large disk takes minutes, in which someone may have started the VM.
    check_stopped(host, &volume.vm).await?;
    let path = writer.commit().await.map_err(|error| status(&error))?;
    tracing::info!(%volume, path, size, "imported a disk");
    crate::operations::report_import(host, &volume).await;
    Ok(path)
}

async fn check_stopped(host: &Host, vm: &VmId) -> Result<(), Status> {
    if host.operations.is_busy_with(vm) {
        let text = format!("cannot import a disk while an operation uses the volumes of {vm}");
        let hint = format!("try again when `blixard operation list {vm}` shows that it has ended");
        return Err(with_hint(Status::failed_precondition(text), &hint));
    }
    let units = host.units.observe_vms([vm.clone()].into()).await;
    if units.map_err(|error| Status::unavailable(chain(&error)))?.is_empty() {
        return Ok(());
    }
    let status = Status::failed_precondition(format!("cannot import a disk while {vm} is running"));
    Err(with_hint(status, &format!("stop it first: `blixard vm stop {vm}`")))
}

fn status(error: &VolumeError) -> Status {
    let text = chain(error);
    match error {
        VolumeError::Exists { volume, .. } => {
            let kept = format!("{}.replaced-N", volume.name);
            let hint =
                format!("`--replace` imports anyway, and keeps that disk in the same directory as {kept}");
            with_hint(Status::already_exists(text), &hint)
        }
        VolumeError::NoSpace { .. } => {
            with_hint(Status::resource_exhausted(text), "nothing was imported; free some space and retry")
        }
        _ => Status::failed_precondition(text),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use blixard_api::hint::hint_of;
    use blixard_api::v1::import_volume_request::End;
    use blixard_fakes::units::FakeUnits;
    use blixard_fakes::volumes::FakeVolumes;
    use tonic::Code;

    use super::*;
    use crate::fixture::{active_unit, idle_host};

    #[derive(Default)]
    struct Node {
        volumes: FakeVolumes,
        units: FakeUnits,
    }

    impl Node {
        /// Sends the parts, and starts the VM just before the first part for which `starts` holds.
        async fn import(&self, parts: Vec<Part>, starts: fn(&Part) -> bool) -> Result<String, Status> {
            let dir = tempfile::tempdir().unwrap();
            let (volumes, units) = (Arc::new(self.volumes.clone()), Arc::new(self.units.clone()));
            let host = Host { units, volumes, ..idle_host(dir.path()) };
            let messages = futures_util::stream::iter(parts).map(|part| {
                if starts(&part) {
                    self.units.adopt(active_unit("db"));
                }
                Ok(ImportVolumeRequest { part: Some(part) })
            });
            receive(Some(&host), messages).await
        }

        fn files(&self) -> Vec<String> {
            self.volumes.files(&active_unit("db").vm)
        }
    }

    fn parts(node: &str, offset: u64) -> Vec<Part> {
        let header =
            Header { volume: "db:data".to_owned(), node: node.to_owned(), size_bytes: 512, replace: false };
        vec![Part::Header(header), Part::Extent(Extent { offset, data: "disk".into() }), Part::End(End {})]
    }

    #[tokio::test]
    async fn disk_is_stored_only_when_it_is_complete() {
        let (node, mut cut) = (Node::default(), parts("n1", 0));
        cut.pop();
        assert_eq!(node.import(cut, |_| false).await.unwrap_err().code(), Code::Aborted);
        assert_eq!(node.files(), [""; 0]);
        node.import(parts("n1", 508), |_| false).await.unwrap();
        assert_eq!(node.files(), ["data.import"]);
    }

    #[tokio::test]
    async fn extent_beyond_the_disk_is_refused() {
        for offset in [509, u64::MAX] {
            let refused = Node::default().import(parts("n1", offset), |_| false).await.unwrap_err();
            assert_eq!(refused.code(), Code::InvalidArgument, "{offset}");
        }
    }

    #[tokio::test]
    async fn wrong_node_names_the_right_one() {
        let refused = Node::default().import(parts("n2", 0), |_| false).await.unwrap_err();
        assert_eq!(hint_of(&refused).unwrap(), "copy the file to n2 and run the same command there");
    }

    #[tokio::test]
    async fn vm_that_starts_during_the_import_aborts_it() {
        let node = Node::default();
        let refused = node.import(parts("n1", 0), |part| matches!(part, Part::End(_))).await.unwrap_err();
        assert_eq!(refused.message(), "cannot import a disk while default/db is running");
        assert_eq!(node.files(), [""; 0]);
    }
}
