//! `HostDataService`: reads repositories, exported images and the paths of volumes for a server.

use blixard_api::v1::host_data_service_server::{HostDataService, HostDataServiceServer};
use blixard_api::v1::{
    AcceptDataRequest, AcceptDataResponse, CheckPathsRequest, CheckPathsResponse, ExportVolumeResponse,
    HostBackupQuery, HostBackupQueryResponse, HostBackupRequest, HostBackupResponse, ReadExportRequest,
};
use blixard_convert::{decode_json, decode_repository, encode_json, vm_id};
use blixard_core::data::state::StoredBackup;
use blixard_core::ports::copies::{Copies, CopyError};
use blixard_model::chain;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::Operations;

impl Operations {
    /// Creates the gRPC service, which only servers may call.
    pub fn service(&self) -> HostDataServiceServer<Self> {
        HostDataServiceServer::new(self.clone())
    }

    fn copies(&self) -> Result<&dyn Copies, Status> {
        self.copies.as_deref().ok_or_else(not_a_host)
    }
}

pub(super) fn not_a_host() -> Status {
    Status::failed_precondition("this node is not a host")
}

#[expect(clippy::needless_pass_by_value, reason = "`map_err` passes the error by value")]
pub(super) fn status(error: CopyError) -> Status {
    match error {
        CopyError::NoParent { .. } => Status::not_found(chain(&error)),
        _ => Status::failed_precondition(chain(&error)),
    }
}

#[tonic::async_trait]
impl HostDataService for Operations {
    async fn query_backups(
        &self,
        request: Request<HostBackupQuery>,
    ) -> Result<Response<HostBackupQueryResponse>, Status> {
        let HostBackupQuery { repository, query } = request.into_inner();
        let listed =
            self.copies()?.query_backups(decode_repository(repository)?, decode_json("query", &query)?).await;
        let backups = encode_json("backups", &listed.map_err(status)?)?;
        Ok(Response::new(HostBackupQueryResponse { backups }))
    }

    async fn read_backup(
        &self,
        request: Request<HostBackupRequest>,
    ) -> Result<Response<HostBackupResponse>, Status> {
        let HostBackupRequest { repository, id, secrets } = request.into_inner();
        if !StoredBackup::is_id(&id) {
            return Err(Status::invalid_argument("id is not the ID of a backup"));
        }
        let copies = self.copies()?;
        let repository = decode_repository(repository)?;
        let mut response = HostBackupResponse::default();
        if secrets {
            response.vm_secrets = copies.read_secrets(repository, id).await.map_err(status)?.into();
        } else {
            response.volumes =
                encode_json("volumes", &copies.read_backup(repository, id).await.map_err(status)?)?;
        }
        Ok(Response::new(response))
    }

    async fn accept_data(
        &self,
        request: Request<AcceptDataRequest>,
    ) -> Result<Response<AcceptDataResponse>, Status> {
        let AcceptDataRequest { vm, volumes } = request.into_inner();
        let places = self.places().ok_or_else(not_a_host)?;
        let accepted = places.accept(vm_id(&vm)?, decode_json("volumes", &volumes)?).await;
        let accepted = accepted.map_err(|error| status(error.into()))?;
        Ok(Response::new(AcceptDataResponse { volumes: accepted.iter().map(ToString::to_string).collect() }))
    }

    async fn check_paths(
        &self,
        request: Request<CheckPathsRequest>,
    ) -> Result<Response<CheckPathsResponse>, Status> {
        let places = self.places().ok_or_else(not_a_host)?;
        let mut response = CheckPathsResponse::default();
        let CheckPathsRequest { images, for_start, links, new_volumes, guests } = request.into_inner();
        let searches = guests.into_iter().map(async |name| {
            let paths = self.guests.unkept_files(&name.parse().ok()?).await;
            (!paths.is_empty()).then_some((name, blixard_api::v1::UnkeptFiles { paths }))
        });
        response.unkept = futures_util::future::join_all(searches).await.into_iter().flatten().collect();
        for (name, image) in new_volumes {
            let volume =
                name.parse().map_err(|_| Status::invalid_argument("invalid name in `new_volumes`"))?;
            if places.is_occupied(volume, image).await {
                response.occupied.push(name);
            }
        }
        for link in links {
            // If the interfaces cannot be listed, a start will tell.
            if let Some(networks) = &self.networks
                && matches!(networks.has_link(link.clone()).await, Ok(false))
            {
                let obstacle = "the host has no such interface; correct `macvtap.link`".to_owned();
                response.obstacles.insert(link, obstacle);
            }
        }
        for image in images {
            let obstacle = if for_start {
                places.start_obstacle(image.clone()).await
            } else {
                places.live_copy_obstacle(image.clone()).await.map(|obstacle| chain(&obstacle))
            };
            response.obstacles.extend(obstacle.map(|obstacle| (image, obstacle)));
        }
        Ok(Response::new(response))
    }

    type ReadStream = ReceiverStream<Result<ExportVolumeResponse, Status>>;

    async fn read(&self, request: Request<ReadExportRequest>) -> Result<Response<Self::ReadStream>, Status> {
        Ok(Response::new(self.exports.read(request.into_inner()).await?.into()))
    }
}
