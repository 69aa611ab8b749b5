//! Refuses a rollback or a change of a secret that would erase the files in a guest's memory.

use blixard_api::hint::with_hint;
use blixard_core::deploy::unkept_files::{erased_by, guests_with_files, may_restart_guests};
use blixard_core::model::Principal;
use blixard_core::model::command::{Command, Envelope};
use blixard_model::RequestId;
use tonic::Status;

use crate::Server;

impl Server {
    pub(crate) async fn check_unkept_files(
        &self,
        request: RequestId,
        by: Option<Principal>,
        command: &Command,
    ) -> Result<(), Status> {
        if !may_restart_guests(command) {
            return Ok(());
        }
        let Some(state) = self.state.read(|state| guests_with_files(state).next().map(|_| state.clone()))
        else {
            return Ok(());
        };
        let envelope = Envelope { request, at: self.clock.wall(), by, command: command.clone() };
        let erased = tokio::task::spawn_blocking(move || erased_by(&state, &envelope)).await;
        let Some(vm) =
            erased.map_err(|error| Status::internal(format!("cannot preview the change: {error}")))?
        else {
            return Ok(());
        };
        Err(with_hint(
            Status::failed_precondition(format!(
                "this would restart VM {vm}, which has files that are only in memory"
            )),
            &format!("`blixard vm show {vm}` lists them; to let them go, run `blixard vm stop {vm}` first"),
        ))
    }
}
