//! A vm's console for who follows it, wherever the vm goes.
//!
//! Where a vm has moved its next host begins another log. Owns: going on there, how long that is waited for when its host is
//! gone, and a line that says so.

use std::time::Duration;

use blixard_proto::v1::{LogLine, LogsRequest};
use blixard_types::{NodeId, VmId};
use futures_util::StreamExt as _;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;

use super::super::ResponseStream;
use super::{VmApi, unknown};
use crate::replica::Changes;
use crate::status;

/// How long a vm may take to be placed on another host once its own is given up: the servers may have to find a leader first.
const PLACED_WITHIN: Duration = Duration::from_secs(30);
/// How long a host may take for what a vm said last: journald tells who follows it of new lines up to a quarter of a second
/// late.
const STDERR_TAIL: Duration = Duration::from_millis(500);
/// Pause between two questions whether a host is back.
const ASK_AGAIN: Duration = Duration::from_secs(1);

impl VmApi {
    /// Passes on what the vm says on this host, and then on the next ones.
    ///
    /// # Errors
    /// When a console cannot be had any more, or the vm is deleted.
    pub(super) async fn follow(
        self,
        vm: VmId,
        (mut host, mut console): (NodeId, ResponseStream<LogLine>),
        request: LogsRequest,
        outgoing: mpsc::Sender<LogLine>,
    ) -> Result<(), Status> {
        let mut changes = self.server.replica.changes();
        loop {
            let before = host;
            host = tokio::select! {
                biased;
                line = console.next() => match line {
                    Some(Ok(line)) => {
                        send(&outgoing, line).await?;
                        continue;
                    }
                    Some(Err(lost)) => self.elsewhere((&vm, host), lost, &mut changes, &outgoing).await?,
                    None => return Ok(()),
                },
                next = self.moved(&vm, host, &mut changes) => next?,
            };
            // It has yet to start there. What is there already is of an earlier stay.
            let from_now = LogsRequest { tail: Some(0), ..request.clone() };
            let next = self.console_on(host, vm.clone(), from_now).await;
            while let Ok(Some(Ok(line))) = timeout(STDERR_TAIL, console.next()).await {
                send(&outgoing, line).await?;
            }
            let name = self.server.replica.read(|state| state.name_of(host));
            let what = if host == before {
                format!("-- {name} answers again --")
            } else {
                format!("-- {vm} has moved to {name} --")
            };
            self.say(&outgoing, what).await?;
            console = next?;
        }
    }

    /// Where a vm goes on whose console was lost: a host that dies is given up, and its vms start elsewhere. Mostly only
    /// its daemon was started anew, and the vm is where it was.
    async fn elsewhere(
        &self,
        (vm, host): (&VmId, NodeId),
        lost: Status,
        changes: &mut Changes,
        outgoing: &mpsc::Sender<LogLine>,
    ) -> Result<NodeId, Status> {
        if status::was_said(&lost) {
            return Err(lost);
        }
        let (name, heartbeat_timeout_ms) =
            self.server.replica.read(|state| (state.name_of(host), state.fencing.heartbeat_timeout_ms()));
        self.say(outgoing, format!("-- {name} does not answer; waiting for it, or for {vm} elsewhere --"))
            .await?;
        let wait_limit = Duration::from_millis(heartbeat_timeout_ms) + PLACED_WITHIN;
        let goes_on = async {
            loop {
                let probe = LogsRequest { vm: vm.to_string(), tail: Some(0), follow: false };
                tokio::select! {
                    biased;
                    next = self.moved(vm, host, changes) => return next,
                    answer = self.console_on(host, vm.clone(), probe) => if answer.is_ok() {
                        return Ok(host);
                    },
                }
                if let Ok(next) = timeout(ASK_AGAIN, self.moved(vm, host, changes)).await {
                    return next;
                }
            }
        };
        timeout(wait_limit, goes_on).await.unwrap_or(Err(lost))
    }

    /// Waits until the vm is placed on another host than this.
    async fn moved(&self, vm: &VmId, from: NodeId, changes: &mut Changes) -> Result<NodeId, Status> {
        loop {
            changes.mark_unchanged();
            let host = self.server.replica.read(|state| state.vms.get(vm).map(|vm| vm.last_host));
            let host = host.ok_or_else(|| unknown(vm))?;
            if let Some(host) = host.filter(|&host| host != from) {
                return Ok(host);
            }
            changes.changed().await.map_err(|stopped| Status::unavailable(stopped.to_string()))?;
        }
    }

    /// A line of ours between those of the vm.
    async fn say(&self, outgoing: &mpsc::Sender<LogLine>, text: String) -> Result<(), Status> {
        send(outgoing, LogLine { at_ms: self.server.clock.wall().0, text }).await
    }
}

async fn send(outgoing: &mpsc::Sender<LogLine>, line: LogLine) -> Result<(), Status> {
    outgoing.send(line).await.map_err(|_| Status::cancelled("nobody reads any more"))
}
