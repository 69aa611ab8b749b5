//! Follows a VM's console across hosts.
//!
//! Each host has its own log. When the VM moves or its host stops responding, this module inserts a notice, waits for a
//! limited time, and continues on the next host.

use std::time::Duration;

use blixard_api::v1::{LogLine, LogLineKind, LogsRequest};
use blixard_core::model::Instance;
use blixard_core::ports::changes::Changes;
use blixard_model::{NodeId, VmId};
use futures_util::StreamExt as _;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;

use super::VmApi;
use crate::service::ResponseStream;
use crate::status;

/// Time allowed for placing a VM elsewhere after its host is declared lost. It may include an election.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for the last console lines from a moved VM's previous host. journald delivers lines up to 250 ms
/// late.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// Delay between probes of an unresponsive host while a VM's console is followed.
const CONSOLE_RETRY_DELAY: Duration = Duration::from_secs(1);

impl VmApi {
    /// Forwards the VM's console from this host, and then from each following host.
    /// Fails if the console becomes unavailable or the VM is deleted.
    pub(super) async fn follow(
        self,
        vm: VmId,
        mut host: NodeId,
        mut console: ResponseStream<LogLine>,
        request: LogsRequest,
        outgoing: mpsc::Sender<LogLine>,
    ) -> Result<(), Status> {
        let mut changes = self.server.state.changes();
        loop {
            let before = self.instance(&vm, host);
            host = tokio::select! {
                biased;
                line = console.next() => match line {
                    Some(Ok(line)) => {
                        send(&outgoing, line).await?;
                        continue;
                    }
                    Some(Err(lost)) => self.await_host(&vm, host, lost, &mut changes, &outgoing).await?,
                    None => return Ok(()),
                },
                next = self.server.next_instance(&vm, &before, &mut changes) => next?.host,
            };
            // The VM has not started on this host yet, so existing console lines belong to an earlier placement.
            let from_now = LogsRequest { tail: Some(0), ..request.clone() };
            let next = self.console_on(host, vm.clone(), from_now).await;
            while let Ok(Some(Ok(line))) = timeout(DRAIN_TIMEOUT, console.next()).await {
                send(&outgoing, line).await?;
            }
            let name = self.server.state.read(|state| state.name_of(host));
            let notice = if self.instance(&vm, host).name != before.name {
                format!("-- a new instance of {vm} has taken over on {name} --")
            } else if host == before.host {
                format!("-- reconnected to {name} --")
            } else {
                format!("-- {vm} moved to {name} --")
            };
            self.send_notice(&outgoing, host, notice).await?;
            console = next?;
        }
    }

    /// After the connection to a VM's host is lost, returns the host from which to continue reading the console.
    /// Usually only the daemon restarted and the host is the same. A dead host is declared lost, and the VM starts
    /// elsewhere.
    async fn await_host(
        &self,
        vm: &VmId,
        host: NodeId,
        lost: Status,
        changes: &mut Changes,
        outgoing: &mpsc::Sender<LogLine>,
    ) -> Result<NodeId, Status> {
        if status::is_remote(&lost) {
            return Err(lost);
        }
        let (name, heartbeat_timeout_ms) =
            self.server.state.read(|state| (state.name_of(host), state.fencing.heartbeat_timeout_ms()));
        let notice = format!("-- {name} is not responding; waiting for it to return or for {vm} to move --");
        self.send_notice(outgoing, host, notice).await?;
        let wait_limit = Duration::from_millis(heartbeat_timeout_ms) + PLACEMENT_TIMEOUT;
        let instance = self.instance(vm, host);
        let resumed = async {
            loop {
                let probe = LogsRequest { vm: vm.to_string(), tail: Some(0), ..LogsRequest::default() };
                tokio::select! {
                    biased;
                    next = self.server.next_instance(vm, &instance, changes) => return Ok(next?.host),
                    answer = self.console_on(host, vm.clone(), probe) => if answer.is_ok() {
                        return Ok(host);
                    },
                }
                if let Ok(next) =
                    timeout(CONSOLE_RETRY_DELAY, self.server.next_instance(vm, &instance, changes)).await
                {
                    return Ok(next?.host);
                }
            }
        };
        timeout(wait_limit, resumed).await.unwrap_or(Err(lost))
    }

    fn instance(&self, vm: &VmId, host: NodeId) -> Instance {
        Instance { host, name: self.server.state.read(|state| state.instance_name(vm)) }
    }

    /// Inserts a notice from the server, such as that the VM has moved, between the console lines.
    async fn send_notice(
        &self,
        outgoing: &mpsc::Sender<LogLine>,
        host: NodeId,
        text: String,
    ) -> Result<(), Status> {
        let node = self.server.state.read(|state| state.name_of(host));
        let at_ms = self.server.clock.wall().0;
        let kind = LogLineKind::Notice.into();
        send(outgoing, LogLine { at_ms, text, node, kind, ..LogLine::default() }).await
    }
}

pub(super) async fn send(outgoing: &mpsc::Sender<LogLine>, line: LogLine) -> Result<(), Status> {
    outgoing.send(line).await.map_err(|_| Status::cancelled("the caller disconnected"))
}
