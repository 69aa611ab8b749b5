//! Converts the commands that concern hosts and their leases.

use blixard_core::fencing::state::timings::LeaseTimings;
use blixard_core::model::command::FenceCommand;
use blixard_core::model::{Eligibility, LeaderStamp};
use blixard_core::time::UnixMillis;
use blixard_model::{DaemonId, Incarnation, NodeId, Revision};

use super::too_new;
use crate::v1::{self, fence_command as message};
use crate::{ConvertError, eligibility_from, random_id};

pub(super) fn fence_to(command: &FenceCommand) -> Result<v1::FenceCommand, ConvertError> {
    use message::Command as To;
    let command = match *command {
        FenceCommand::NodeLost { node, stamp } => {
            To::NodeLost(message::NodeLost { node: node.0, authority: Some(stamp_to(stamp)) })
        }
        FenceCommand::NodeBack { node, stamp } => {
            To::NodeBack(message::NodeBack { node: node.0, authority: Some(stamp_to(stamp)) })
        }
        FenceCommand::DeclareLost { node } => To::DeclareLost(message::DeclareLost { node: node.0 }),
        FenceCommand::FenceArmed { node, daemon, held } => {
            let daemon_id = bytes::Bytes::copy_from_slice(&daemon.0);
            To::FenceArmed(message::FenceArmed { node: node.0, daemon_id, held: held.0 })
        }
        FenceCommand::SetLeaseTimings { timings } => To::SetLeaseTimes(timings_to(timings)),
        FenceCommand::CommitLeaseTimings { stamp, since } => {
            let stamp = Some(stamp_to(stamp));
            To::SettleLeases(message::SettleLeases { authority: stamp, since: since.0 })
        }
        FenceCommand::BeginIncarnation { incarnation, survivor } => {
            let survivor = survivor.map(|node| node.0);
            To::BeginIncarnation(message::BeginIncarnation { incarnation: incarnation.0, survivor })
        }
        FenceCommand::EndQuarantine { stamp } => {
            To::EndQuarantine(message::EndQuarantine { authority: Some(stamp_to(stamp)) })
        }
        FenceCommand::PauseFailover { server } => To::PauseFailover(failover_to(server)),
        FenceCommand::ResumeFailover { server } => To::ResumeFailover(failover_to(server)),
        FenceCommand::ConfirmPause { node, since } => {
            To::ConfirmPause(message::ConfirmPause { node: node.0, since: since.0 })
        }
        FenceCommand::ExtendLease { node, daemon } => {
            let daemon_id = bytes::Bytes::copy_from_slice(&daemon.0);
            To::ExtendLease(message::ExtendLease { node: node.0, daemon_id })
        }
        FenceCommand::EndExtension { node, since, stamp } => {
            let authority = Some(stamp_to(stamp));
            To::EndExtension(message::EndExtension { node: node.0, since: since.0, authority })
        }
        FenceCommand::Drain { node, max_parallel, within_ms, moves_volumes } => {
            To::Drain(message::Drain { node: node.0, max_parallel, within_ms, moves_volumes })
        }
        FenceCommand::SetEligibility { node, eligibility } => {
            let (eligibility, max_parallel, deadline) = eligibility_to(eligibility);
            To::SetAdmission(message::SetAdmission {
                node: node.0,
                admission: eligibility.into(),
                max_parallel,
                deadline_ms: deadline.map(|at| at.0),
            })
        }
        _ => return Err(too_new()),
    };
    Ok(v1::FenceCommand { command: Some(command) })
}

pub(super) fn fence_from(command: v1::FenceCommand) -> Result<FenceCommand, ConvertError> {
    use message::Command as From;
    let unknown = || ConvertError::of("fence", "unknown to this server");
    Ok(match command.command.ok_or_else(unknown)? {
        From::NodeLost(lost) => {
            FenceCommand::NodeLost { node: NodeId(lost.node), stamp: stamp_from(lost.authority.as_ref())? }
        }
        From::NodeBack(back) => {
            FenceCommand::NodeBack { node: NodeId(back.node), stamp: stamp_from(back.authority.as_ref())? }
        }
        From::DeclareLost(declare) => FenceCommand::DeclareLost { node: NodeId(declare.node) },
        From::FenceArmed(armed) => FenceCommand::FenceArmed {
            node: NodeId(armed.node),
            daemon: DaemonId(random_id("daemon_id", &armed.daemon_id)?),
            held: Revision(armed.held),
        },
        From::SetLeaseTimes(timings) => FenceCommand::SetLeaseTimings { timings: timings_from(&timings) },
        From::SettleLeases(settle) => FenceCommand::CommitLeaseTimings {
            stamp: stamp_from(settle.authority.as_ref())?,
            since: Revision(settle.since),
        },
        From::BeginIncarnation(begin) => FenceCommand::BeginIncarnation {
            incarnation: Incarnation(begin.incarnation),
            survivor: begin.survivor.map(NodeId),
        },
        From::EndQuarantine(end) => {
            FenceCommand::EndQuarantine { stamp: stamp_from(end.authority.as_ref())? }
        }
        From::PauseFailover(pause) => FenceCommand::PauseFailover { server: pause.server.map(NodeId) },
        From::ResumeFailover(resume) => FenceCommand::ResumeFailover { server: resume.server.map(NodeId) },
        From::ConfirmPause(confirm) => {
            FenceCommand::ConfirmPause { node: NodeId(confirm.node), since: Revision(confirm.since) }
        }
        From::ExtendLease(extend) => FenceCommand::ExtendLease {
            node: NodeId(extend.node),
            daemon: DaemonId(random_id("daemon_id", &extend.daemon_id)?),
        },
        From::EndExtension(end) => FenceCommand::EndExtension {
            node: NodeId(end.node),
            since: Revision(end.since),
            stamp: stamp_from(end.authority.as_ref())?,
        },
        From::Drain(message::Drain { node, max_parallel, within_ms, moves_volumes }) => {
            FenceCommand::Drain { node: NodeId(node), max_parallel, within_ms, moves_volumes }
        }
        From::SetAdmission(set) => FenceCommand::SetEligibility {
            node: NodeId(set.node),
            eligibility: eligibility_from(set.admission, set.max_parallel, set.deadline_ms.map(UnixMillis))?,
        },
    })
}

fn failover_to(server: Option<NodeId>) -> message::Failover {
    message::Failover { server: server.map(|node| node.0) }
}

fn stamp_to(stamp: LeaderStamp) -> message::Authority {
    message::Authority { incarnation: stamp.incarnation.0, term: stamp.term }
}

fn stamp_from(stamp: Option<&message::Authority>) -> Result<LeaderStamp, ConvertError> {
    let stamp = stamp.ok_or_else(|| ConvertError::missing("authority"))?;
    Ok(LeaderStamp { incarnation: Incarnation(stamp.incarnation), term: stamp.term })
}

fn timings_to(timings: LeaseTimings) -> v1::LeaseTimes {
    let LeaseTimings { heartbeat_ms, lease_ms, grace_ms, tick_ms, election_ms, .. } = timings;
    let silence_ms = timings.heartbeat_timeout_ms;
    v1::LeaseTimes { heartbeat_ms, lease_ms, grace_ms, silence_ms, tick_ms, election_ms }
}

/// Decodes lease timings without validating them. `apply` checks that they are safe.
fn timings_from(timings: &v1::LeaseTimes) -> LeaseTimings {
    let &v1::LeaseTimes { heartbeat_ms, lease_ms, grace_ms, silence_ms, tick_ms, election_ms } = timings;
    let heartbeat_timeout_ms = silence_ms;
    LeaseTimings { heartbeat_ms, lease_ms, grace_ms, heartbeat_timeout_ms, tick_ms, election_ms }
}

/// Returns a host's eligibility for new VMs in protobuf form, and for a drain its parallelism and deadline.
fn eligibility_to(eligibility: Eligibility) -> (v1::Admission, u32, Option<UnixMillis>) {
    match eligibility {
        Eligibility::Open => (v1::Admission::Open, 0, None),
        Eligibility::Cordoned => (v1::Admission::Cordoned, 0, None),
        Eligibility::Draining { max_parallel, deadline } => (v1::Admission::Draining, max_parallel, deadline),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_round_trips() {
        let stamp = LeaderStamp { incarnation: Incarnation(2), term: 7 };
        let (node, timings) = (NodeId(3), LeaseTimings::default());
        let eligibilities = [
            Eligibility::Open,
            Eligibility::Cordoned,
            Eligibility::Draining { max_parallel: 2, deadline: None },
            Eligibility::Draining { max_parallel: 1, deadline: Some(UnixMillis(9)) },
        ];
        let mut commands = vec![
            FenceCommand::NodeLost { node, stamp },
            FenceCommand::NodeBack { node, stamp },
            FenceCommand::DeclareLost { node },
            FenceCommand::FenceArmed { node, daemon: DaemonId([9; 16]), held: Revision(40) },
            FenceCommand::SetLeaseTimings { timings },
            FenceCommand::CommitLeaseTimings { stamp, since: Revision(7) },
            FenceCommand::BeginIncarnation { incarnation: Incarnation(2), survivor: None },
            FenceCommand::BeginIncarnation { incarnation: Incarnation(3), survivor: Some(NodeId(2)) },
            FenceCommand::EndQuarantine { stamp },
            FenceCommand::PauseFailover { server: None },
            FenceCommand::PauseFailover { server: Some(node) },
            FenceCommand::ResumeFailover { server: Some(node) },
            FenceCommand::ConfirmPause { node, since: Revision(8) },
            FenceCommand::ExtendLease { node, daemon: DaemonId([9; 16]) },
            FenceCommand::EndExtension { node, since: Revision(8), stamp },
            FenceCommand::Drain { node, max_parallel: 2, within_ms: None, moves_volumes: false },
            FenceCommand::Drain { node, max_parallel: 0, within_ms: Some(0), moves_volumes: true },
        ];
        commands.extend(eligibilities.map(|eligibility| FenceCommand::SetEligibility { node, eligibility }));
        for command in commands {
            assert_eq!(fence_from(fence_to(&command).unwrap()), Ok(command));
        }
    }

    #[test]
    fn unknown_or_incomplete_command_is_rejected() {
        assert!(fence_from(v1::FenceCommand { command: None }).is_err());
        assert!(eligibility_from(9, 0, None).is_err() && eligibility_from(0, 0, None).is_err());
        let lost = message::Command::NodeLost(message::NodeLost { node: 1, authority: None });
        assert!(fence_from(v1::FenceCommand { command: Some(lost) }).is_err());
    }
}
