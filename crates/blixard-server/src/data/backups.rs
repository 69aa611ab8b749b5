//! Has a host read or change the list of backups in a repository.

use std::collections::BTreeSet;

use blixard_api::v1::host_data_service_client::HostDataServiceClient;
use blixard_api::v1::{HostBackupQuery, HostBackupRequest, OpenRepository};
use blixard_convert::{decode_json, encode_json};
use blixard_core::data::backups::ListedBackup;
use blixard_core::data::state::{Images, NameSpan, StoredBackup};
use blixard_core::ports::copies::BackupQuery;
use blixard_model::{RepositoryName, VmId};
use tonic::Status;
use tonic::transport::Channel;

type Client = HostDataServiceClient<Channel>;

/// Enough for about 200,000 backups.
const LIST_MAX_BYTES: usize = 64 << 20;

pub(crate) async fn query(
    client: &mut Client,
    repository: &OpenRepository,
    query: &BackupQuery,
) -> Result<Vec<ListedBackup>, Status> {
    let request =
        HostBackupQuery { repository: Some(repository.clone()), query: encode_json("query", query)? };
    let response = client.clone().max_decoding_message_size(LIST_MAX_BYTES).query_backups(request).await?;
    Ok(decode_json("backups", &response.get_ref().backups)?)
}

/// The backups of a series, oldest first.
pub(crate) async fn list(
    client: &mut Client,
    repository: &OpenRepository,
    series: &[NameSpan],
) -> Result<Vec<ListedBackup>, Status> {
    let names: BTreeSet<VmId> = series.iter().map(|span| span.vm.clone()).collect();
    let mut listed = query(client, repository, &BackupQuery::List(names)).await?;
    listed.retain(|backup| StoredBackup::is_id(&backup.id) && backup.belongs_to(series));
    Ok(listed)
}

/// Reads which volumes a backup of a VM has.
pub(crate) async fn describe(
    client: &mut Client,
    repository: &OpenRepository,
    (vm, name): (&VmId, &RepositoryName),
    found: &ListedBackup,
) -> Result<(StoredBackup, Images), Status> {
    let request =
        HostBackupRequest { repository: Some(repository.clone()), id: found.id.clone(), secrets: false };
    let volumes: Images = decode_json("volumes", &client.read_backup(request).await?.get_ref().volumes)?;
    let identities =
        volumes.keys().filter_map(|name| Some((name.clone(), found.identity_of(name)?))).collect();
    let backup = StoredBackup {
        repository: name.clone(),
        id: found.id.clone(),
        taken: found.taken,
        identities,
        vm: vm.clone(),
    };
    Ok((backup, volumes))
}
