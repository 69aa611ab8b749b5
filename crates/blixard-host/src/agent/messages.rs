//! The messages between the agent and the leader.

use blixard_api::v1::{HostMessage, host_message, server_message};
use blixard_convert::{HostReport, decode_grant, decode_host_report, encode_heartbeat, encode_host_report};
use blixard_core::fencing::assignment::Intent;
use blixard_core::fencing::grant::{Grant, GrantContent, Heartbeat, RunningVm};
use blixard_core::host::reconcile::{ReportedDiagnosis, Work};
use blixard_core::model::VmReport;
use blixard_core::ports::units::ObservedUnit;
use blixard_model::{Epoch, VmId};
use tokio::time::Instant;

use super::{Agent, RETRY_DELAY};
use crate::server_stream::LinkEvent;

impl Agent {
    pub(super) fn on_link(&mut self, event: LinkEvent) {
        match event {
            LinkEvent::Up(server) => {
                self.server = Some(server);
                self.send_heartbeat();
            }
            LinkEvent::Message(server_message::Message::Grant(mut grant)) => {
                self.unanswered = None;
                let recorded = std::mem::take(&mut grant.recorded).into_iter().map(decode_host_report);
                for HostReport { vm, epoch, report, .. } in recorded.flatten() {
                    let memory = &mut self.slot(&vm).memory;
                    if let Some(report) = memory.accept_diagnosis(epoch, report) {
                        memory.recorded = Some((epoch, report));
                    }
                }
                match decode_grant(grant) {
                    Ok(mut grant) => {
                        add_upgrade_hints(&mut grant, &self.host.name);
                        self.on_grant(grant);
                    }
                    Err(error) => tracing::warn!(%error, "cannot decode a grant"),
                }
            }
            LinkEvent::Message(server_message::Message::News(_)) => self.send_heartbeat(),
            LinkEvent::Message(server_message::Message::ReportAnswer(answer)) => {
                let Some((vm, epoch, report)) = self.reports.open.remove(&answer.sequence) else { return };
                if !answer.refusal.is_empty() {
                    // The cluster state has changed. Wait for the next heartbeat reply, because the current VM
                    // assignments are stale.
                    tracing::info!(%vm, %epoch, refusal = answer.refusal, "the server rejected a report");
                    self.slot(&vm).awaits_grant = true;
                    return self.send_heartbeat();
                }
                let memory = &mut self.slot(&vm).memory;
                memory.work = Work::Idle;
                if let Some(report) = memory.accept_diagnosis(epoch, report) {
                    memory.acknowledged = Some((epoch, report));
                }
            }
            // `on_links` has already handled the takeover of this node's session by another daemon.
            LinkEvent::Replaced => {}
            LinkEvent::Down => {
                (self.server, self.unanswered) = (None, None);
                // VM status reports that the leader has not answered are sent again after reconnecting.
                for (_, (vm, ..)) in std::mem::take(&mut self.reports.open) {
                    self.slot(&vm).memory.work = Work::Idle;
                }
            }
        }
    }

    pub(super) fn send_report(&mut self, vm: &VmId, epoch: Epoch, report: VmReport) {
        self.reports.sequence += 1;
        let sequence = self.reports.sequence;
        let message = HostReport { sequence, vm: vm.clone(), epoch, report: report.clone() };
        if self.send(host_message::Message::Report(encode_host_report(&message))) {
            let memory = &mut self.slot(vm).memory;
            memory.work = Work::Busy;
            if matches!(report, VmReport::Diagnosed { .. }) {
                memory.reported_diagnosis = ReportedDiagnosis::Unknown;
            }
            self.reports.open.insert(sequence, (vm.clone(), epoch, report));
        }
    }

    pub(super) fn send_heartbeat(&mut self) {
        let now = Instant::now();
        self.heartbeat_at = now + self.lease.heartbeat_every();
        if self.server.is_none() || !self.clock_is_steady() {
            return;
        }
        let cancel_at = *self.unanswered.get_or_insert(now) + self.lease.wait_limit();
        if now >= cancel_at {
            tracing::warn!("the server does not answer heartbeats; reconnecting");
            return self.lost.notify_one();
        }
        self.heartbeat_at = self.heartbeat_at.min(cancel_at);
        let running = |unit: &ObservedUnit| {
            Some(RunningVm { vm: unit.vm.clone(), epoch: unit.epoch?, generation: unit.generation? })
        };
        let heartbeat = Heartbeat {
            node: self.host.hello.node,
            boot: self.host.hello.boot.clone(),
            daemon: self.host.hello.daemon,
            n: self.gate.next_heartbeat(self.host.clock.boot()),
            running: self.units.values().filter_map(running).collect(),
            holds: self.gate.holds(),
            fenced_by: self.fenced_by(),
            stopping: self.stopping.is_some(),
            voids_earlier: self.host.watchdog.voids_earlier(),
        };
        self.send(host_message::Message::Heartbeat(encode_heartbeat(&heartbeat)));
    }

    /// Sends a message to the leader without blocking. If the buffer is full, the next heartbeat or plan sends the
    /// message again.
    fn send(&mut self, message: host_message::Message) -> bool {
        let Some(server) = &self.server else { return false };
        let sent = server.try_send(HostMessage { message: Some(message) }).is_ok();
        if !sent {
            let soon = Instant::now() + RETRY_DELAY;
            self.plan_at = Some(self.plan_at.map_or(soon, |at| at.min(soon)));
        }
        sent
    }
}

/// For each VM assignment that this release cannot decode, sets the error that is reported to the servers to a hint to
/// upgrade this host.
fn add_upgrade_hints(grant: &mut Grant, host: &str) {
    let GrantContent::Whole(set) = &mut grant.content else { return };
    for (vm, assignment) in &mut set.assignments {
        let Intent::Unreadable(what) = &mut assignment.intent else { continue };
        let hint = format!("this host's version cannot read the assignment; upgrade blixardd on {host}");
        let reason = std::mem::replace(&mut what.reason, hint);
        tracing::warn!(%vm, reason, "cannot decode the VM's assignment; leaving the VM unchanged");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use blixard_core::fencing::assignment::{Assignment, Unreadable};
    use blixard_core::fencing::grant::HostTimings;

    use super::*;
    use crate::fixture::{first_grant, idle_host};

    #[tokio::test(start_paused = true)]
    async fn first_grant_sets_next_heartbeat_interval() {
        let dir = tempfile::tempdir().unwrap();
        let mut agent = Agent::new(idle_host(dir.path()), Arc::default());
        let (server, _sent) = tokio::sync::mpsc::channel(8);
        agent.on_link(LinkEvent::Up(server));

        let pace = HostTimings { heartbeat_ms: 300, grace_ms: 500, restart_lease_ms: 9000 };
        agent.on_grant(Grant { lease_ms: Some(2000), pace, ..first_grant([].into()) });

        assert_eq!((agent.heartbeat_at - Instant::now()).as_millis(), 300);
    }

    #[test]
    fn unreadable_assignment_gets_upgrade_hint() {
        let vm: VmId = "web".parse().unwrap();
        let intent = Intent::Unreadable(Unreadable { generation: None, reason: "spec: schema 9".to_owned() });
        let mut grant = first_grant([(vm.clone(), Assignment { epoch: Epoch(1), intent })].into());
        add_upgrade_hints(&mut grant, "n3");
        let GrantContent::Whole(set) = grant.content else { panic!() };
        let Intent::Unreadable(what) = &set.assignments[&vm].intent else { panic!() };
        assert_eq!(what.reason, "this host's version cannot read the assignment; upgrade blixardd on n3");
    }
}
