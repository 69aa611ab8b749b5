//! The leader begins the scheduled verification of each VM's newest backup.

use std::sync::Arc;
use std::time::Duration;

use blixard_convert::encode_repository;
use blixard_core::data::backups::{candidates, order_by_age};
use blixard_core::model::command::{Command, DataCommand, Download, OperationRequest};
use blixard_core::schedule::backups::due_verification;
use blixard_model::{NodeId, RepositoryName, VmId};
use tonic::Status;

use crate::data::backups;
use crate::hosts::ConsoleAccess;
use crate::leader::duties::Duty;
use crate::{Server, status};

const SCAN_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) fn duty(hosts: Arc<dyn ConsoleAccess>) -> Duty {
    Duty::new("verifications", move |server| run(server, Arc::clone(&hosts)))
        .only_if(|state| !state.data.settings.is_empty() && !state.data.protected.is_empty())
}

async fn run(server: Server, hosts: Arc<dyn ConsoleAccess>) -> Result<(), Status> {
    let next = || server.state.read(|state| due_verification(state, server.clock.wall()));
    let mut failed = None;
    loop {
        tokio::time::sleep(SCAN_INTERVAL).await;
        let Some((vm, name, node)) = next() else { continue };
        let before = failed.take();
        let Err(error) = begin(&server, &*hosts, &vm, &name, node).await else { continue };
        // One failure may come from a daemon that restarts, or from an operation that has begun meanwhile.
        if before.as_ref() == Some(&vm) {
            let missed = DataCommand::MissVerification { vm, reason: status::first_line(&error) };
            server.proposer().submit(Command::Data(missed)).await?;
        } else {
            failed = Some(vm);
        }
    }
}

async fn begin(
    server: &Server,
    hosts: &dyn ConsoleAccess,
    vm: &VmId,
    name: &RepositoryName,
    node: NodeId,
) -> Result<(), Status> {
    let (repository, series, identity) = server.state.read(|state| {
        (state.usable_repository(vm.tenant(), name).cloned(), state.backup_series(vm), state.identity)
    });
    let repository = repository.map_err(status::refused)?;
    let open = encode_repository(server.open_repository(vm.tenant(), repository).await?)?;
    let mut client = hosts.data_of(node).await?;
    let mut all = backups::list(&mut client, &open, &series).await?;
    let last = server.state.read(|state| state.data.protected.get(vm)?.backups.last);
    order_by_age(&mut all, last, server.clock.wall());
    let newest = identity.and_then(|identity| candidates(&all, identity.cluster).first().copied());
    let newest =
        newest.ok_or_else(|| Status::not_found(format!("the repository {name} has no backup of the VM")))?;
    let (backup, volumes) = backups::describe(&mut client, &open, (vm, name), newest).await?;
    let request = OperationRequest::Verify(Download { backup, volumes, node });
    server.proposer().submit(Command::Data(DataCommand::Begin { vm: vm.clone(), request })).await?;
    Ok(())
}
