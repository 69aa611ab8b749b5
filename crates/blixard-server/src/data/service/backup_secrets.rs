//! Stores a VM's generated secrets in its backups, and brings them back with a restore. Its data may be useless without them.

use std::collections::BTreeMap;

use blixard_api::v1::HostBackupRequest;
use blixard_core::data::backups::ListedBackup;
use blixard_core::data::state::OperationKind;
use blixard_core::deploy::generated_secrets;
use blixard_core::model::command::{Command, SecretCommand, ValueCommand};
use blixard_core::model::rejection::SecretRejection;
use blixard_core::model::{Generated, KeyPurpose};
use blixard_model::{OperationId, SECRET_MAX_BYTES, SecretId, VmId};
use tonic::Status;

use super::repository::Reader;
use crate::status::{internal, refused};
use crate::{Caller, Server};

/// The values by the secrets' names. Generated values are text.
type Values = BTreeMap<String, String>;

/// What the host of an operation stores. Empty unless it is a backup of a VM that has such secrets.
pub(super) async fn for_operation(server: &Server, operation: OperationId) -> Result<Vec<u8>, Status> {
    let ids = server.state.read(|state| {
        let backup =
            state.data.operation(operation).filter(|open| matches!(open.kind, OperationKind::Backup { .. }));
        backup.map_or_default(|backup| generated_secrets::needed_by_data(state, &backup.vm))
    });
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let mut values = Values::new();
    for id in ids {
        let (value, _) = server.secret_value(&id).await.map_err(Status::unavailable)?;
        values.insert(id.name().to_owned(), String::from_utf8_lossy_owned(value));
    }
    serde_json::to_vec(&values).map_err(internal)
}

/// The secrets of a backup that the cluster lacks.
pub(super) struct Missing(Vec<(SecretId, String)>);

/// Fails if the VM would start on the backup's data with a generated value that did not write it.
pub(super) async fn check(
    server: &Server,
    reader: &mut Reader,
    vm: &VmId,
    backup: &ListedBackup,
) -> Result<Missing, Status> {
    let values = if backup.has_secrets { read(reader, backup).await? } else { Values::new() };
    let names: Vec<_> = values.keys().map(String::as_str).collect();
    let checked = server.state.read(|state| generated_secrets::check_restore(state, vm, backup, &names));
    checked.map_err(refused)?;
    let mut missing = Vec::new();
    for (name, stored) in values {
        let id = SecretId::new(vm.tenant().clone(), &name).map_err(|_| damaged())?;
        let (present, is_of_policy) = server.state.read(|state| {
            (state.secrets.values.get(&id).map(|secret| secret.generated), state.is_secret_of_policy(&id))
        });
        match present {
            None if !is_of_policy => missing.push((id, stored)),
            Some(Some(Generated::BeforeData | Generated::AfterData)) => {
                let (value, _) = server.secret_value(&id).await.map_err(Status::unavailable)?;
                if value != stored.as_bytes() {
                    return Err(refused(SecretRejection::NewerThanData { vm: vm.clone(), id }));
                }
            }
            // A user has chosen the value, or no data depends on it.
            None | Some(None | Some(Generated::Replaceable)) => {}
        }
    }
    Ok(Missing(missing))
}

fn damaged() -> Status {
    Status::data_loss("the backup's secrets.json is invalid")
}

async fn read(reader: &mut Reader, backup: &ListedBackup) -> Result<Values, Status> {
    let request = HostBackupRequest {
        repository: Some(reader.repository.clone()),
        id: backup.id.clone(),
        secrets: true,
    };
    let response = reader.client.read_backup(request).await.map_err(|error| reader.failed(&error))?;
    let values: Values = serde_json::from_slice(&response.get_ref().vm_secrets).map_err(|_| damaged())?;
    let is_valid = values.values().all(|value| (1..=SECRET_MAX_BYTES).contains(&value.len()));
    if is_valid { Ok(values) } else { Err(damaged()) }
}

impl Missing {
    pub(super) async fn create(self, server: &Server, caller: &Caller) -> Result<(), Status> {
        for (id, value) in self.0 {
            let key = server.key_for(KeyPurpose::Secrets).await?;
            let ciphertext = key.encrypt(&id, value.as_bytes()).map_err(internal)?;
            // It stays a generated value, so that the next backups have it too.
            let generated = Generated::AfterData;
            let create = ValueCommand::Create { id, ciphertext, key: key.fingerprint(), generated };
            server
                .proposer()
                .by(caller.principal())
                .submit(Command::Secret(SecretCommand::Change(create)))
                .await?;
        }
        Ok(())
    }
}
