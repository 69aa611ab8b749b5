//! Relays a guest's journal, and follows it from one instance of the VM to the next.

use blixard_api::v1::{GuestJournalEntry, JournalQuery};
use blixard_convert::vm_id;
use blixard_core::access::state::TenantRole;
use blixard_core::model::{ClusterState, Instance};
use blixard_core::ports::changes::Changes;
use blixard_model::VmId;
use futures_util::{TryStreamExt as _, stream};
use tonic::Status;

use super::{ResponseStream, VmApi, no_agent};
use crate::{Caller, status};

type Entries = ResponseStream<GuestJournalEntry>;

impl VmApi {
    pub(super) async fn relay_journal(
        &self,
        caller: &Caller,
        query: JournalQuery,
    ) -> Result<Entries, Status> {
        let vm = vm_id(&query.vm)?;
        caller.require_on(&vm, TenantRole::Operator)?;
        self.server.linearize().await?;
        let instance = self.server.state.read(|state| journal_instance(state, &vm))?;
        let entries = self.open_journal(&vm, &instance, query.clone()).await?;
        if !query.follow {
            return Ok(entries);
        }
        let changes = self.server.state.changes();
        let opened_ms = self.server.clock.wall().0;
        let api = self.clone();
        let follower =
            Follower { api, vm, query, instance, entries, changes, opened_ms, unread_from_ms: opened_ms };
        Ok(Box::pin(stream::try_unfold(follower, Follower::next)))
    }

    async fn open_journal(
        &self,
        id: &VmId,
        instance: &Instance,
        query: JournalQuery,
    ) -> Result<Entries, Status> {
        let failed = self.explain_failure(id.clone(), instance.host);
        let mut client = self.hosts.guests_of(instance.host).await.map_err(&failed)?;
        let vm = instance.name.to_string();
        let response = client.query_journal(JournalQuery { vm, ..query }).await;
        Ok(Box::pin(response.map_err(&failed)?.into_inner().map_err(failed)))
    }
}

struct Follower {
    api: VmApi,
    vm: VmId,
    query: JournalQuery,
    instance: Instance,
    entries: Entries,
    changes: Changes,
    /// When this instance's journal was opened.
    opened_ms: u64,
    unread_from_ms: u64,
}

impl Follower {
    async fn next(mut self) -> Result<Option<(GuestJournalEntry, Self)>, Status> {
        loop {
            let next = tokio::select! {
                biased;
                entry = self.entries.try_next() => {
                    let Some(entry) = entry? else { return Ok(None) };
                    self.unread_from_ms = self.unread_from_ms.max(entry.at_ms.saturating_add(1));
                    return Ok(Some((entry, self)));
                }
                next = self.api.server.next_instance(&self.vm, &self.instance, &mut self.changes) => next?,
            };
            // A second instance has booted beside the first. A guest that moves live repeats its entries to its new host.
            let from_ms = if next.name == self.instance.name { self.unread_from_ms } else { self.opened_ms };
            let since_ms = Some(from_ms).max(self.query.since_ms);
            let query = JournalQuery { tail: None, since_ms, ..self.query.clone() };
            self.entries = self.api.open_journal(&self.vm, &next, query).await?;
            self.instance = next;
            self.opened_ms = self.api.server.clock.wall().0;
        }
    }
}

/// A generation that was rolled back may have written the journal, so any retained generation with an agent counts.
fn journal_instance(state: &ClusterState, id: &VmId) -> Result<Instance, Status> {
    let vm = state.vms.get(id).ok_or_else(|| status::unknown_vm(id))?;
    let mut specs = vm.generations.values().filter_map(|generation| state.specs.get(&generation.spec));
    if !specs.any(|spec| spec.agent.is_some()) {
        return Err(no_agent(id));
    }
    state.last_instance(id).ok_or_else(|| Status::failed_precondition(format!("VM {id} has never run")))
}
