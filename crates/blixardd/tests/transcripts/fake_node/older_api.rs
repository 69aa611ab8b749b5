//! Shows which form of a call a client uses, and compares the older RPCs with the fields that replace them.

use std::fmt::Debug;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use blixard_api::v1::deployment_service_client::DeploymentServiceClient;
use blixard_api::v1::network_service_client::NetworkServiceClient;
use blixard_api::v1::snapshot_service_client::SnapshotServiceClient;
use blixard_api::v1::volume_backup_service_client::VolumeBackupServiceClient;
use blixard_api::v1::volume_service_client::VolumeServiceClient;
use blixard_api::{compat, v1};
use tonic::body::Body;
use tonic::codegen::http::Request;
use tonic::transport::Endpoint;

/// Appends the method to `calls.log`, if a transcript has created that file.
pub(super) fn log_call(request: Request<Body>) -> Request<Body> {
    if let Ok(mut log) = File::options().append(true).open("calls.log") {
        let metadata =
            if request.headers().contains_key(compat::RESTART_KEY) { compat::RESTART_KEY } else { "" };
        log.write_all(format!("{} {metadata}\n", request.uri().path()).as_bytes()).unwrap();
    }
    request
}

/// Removes from each response the fields that release 0.3.0 lacks, and restores them through the older RPC.
pub(super) async fn compare_reads(socket: &Path, vm: &str) -> String {
    let endpoint = Endpoint::from_shared(format!("unix:{}", socket.display())).unwrap();
    let channel = endpoint.connect().await.unwrap();

    let mut client = VolumeServiceClient::new(channel.clone());
    let request = v1::ListVolumesRequest::default();
    let current = client.list(request.clone()).await.unwrap().into_inner().volumes;
    let mut older = stripped(&current, |volume| volume.data = None);
    compat::complete_volumes(&mut older, client.list_identities(request.clone())).await.unwrap();
    let mut report = compare("volumes", &current, &older);

    let listed = SnapshotServiceClient::new(channel.clone()).list(v1::ListSnapshotsRequest::default()).await;
    let current = listed.unwrap().into_inner().snapshots;
    let mut older = stripped(&current, |snapshot| {
        snapshot.data.clear();
        snapshot.cluster.clear();
    });
    compat::complete_snapshots(&mut older, client.list_identities(request)).await.unwrap();
    report += &compare("snapshots", &current, &older);

    let mut client = VolumeBackupServiceClient::new(channel.clone());
    let request = v1::BackupStatusRequest::default();
    let current = client.status(request).await.unwrap().into_inner().vms;
    let mut older = stripped(&current, |status| status.checks = None);
    compat::complete_backup_statuses(&mut older, client.checks(request)).await.unwrap();
    report += &compare("statuses", &current, &older);

    let request = v1::BackupSource { vm: vm.to_owned(), ..Default::default() };
    let current = client.list(request.clone()).await.unwrap().into_inner().backups;
    let mut older = stripped(&current, |backup| *backup = v1::VolumeBackup::default());
    compat::complete_backups(&mut older, vm, client.history(request)).await.unwrap();
    report += &compare("backups", &current, &older);

    let mut client = NetworkServiceClient::new(channel.clone());
    let request = v1::ListDomainsRequest::default();
    let current = client.list_domains(request).await.unwrap().into_inner().domains;
    let mut older = stripped(&current, |domain| domain.route = None);
    compat::complete_domains(&mut older, client.list_routes(request)).await.unwrap();
    report += &compare("domains", &current, &older);

    let mut client = DeploymentServiceClient::new(channel);
    let request = v1::GetDeploymentRequest { number: 1, stale: false };
    let current = [client.get(request).await.unwrap().into_inner()];
    let mut older = stripped(&current, |record| record.notes = None);
    compat::complete_deployment(&mut older[0], client.notes(request)).await.unwrap();
    report + &compare("deployments", &current, &older)
}

fn stripped<T: Clone + PartialEq + Debug>(current: &[T], strip: fn(&mut T)) -> Vec<T> {
    let mut older = current.to_vec();
    older.iter_mut().for_each(strip);
    assert_ne!(older, current, "the server has not set the new fields");
    older
}

fn compare<T: PartialEq + Debug>(name: &str, current: &[T], older: &[T]) -> String {
    if current == older {
        format!("{name}: {} equal\n", current.len())
    } else {
        format!("{name}: {current:?} differs from {older:?}\n")
    }
}
