//! Decides which node is updated next, whether that is safe, and when the node is back. Pure.

use std::collections::BTreeSet;

use blixard_api::v1::{MemberReport, MemberRole, StatusResponse};
use blixard_api::view::count;

use crate::error::{Failure, Result};
use crate::resources::node::Node;
use crate::resources::vm::Vm;

/// A server that has applied this many entries fewer than another is still catching up.
const LAG_MAX: u64 = 100;
/// The leader derives a heartbeat's time from two clocks, so readings of the same one differ a little.
const HEARTBEAT_JITTER_MS: u64 = 100;

/// One reading of the cluster.
pub(super) struct Cluster {
    pub(super) status: StatusResponse,
    pub(super) nodes: Vec<Node>,
    pub(super) vms: Vec<Vm>,
}

/// What is known about a node since its command has ended.
#[derive(Debug, Default)]
pub(super) struct Return {
    /// The boot ID that must change, if a reboot is expected. A node without one must be seen unreachable instead.
    pub(super) boot_before: Option<String>,
    pub(super) expects_reboot: bool,
    pub(super) was_unreachable: bool,
    /// The first heartbeat that was read. It may be older than the command.
    pub(super) first_heartbeat: Option<u64>,
}

fn is_host(node: &Node) -> bool {
    node.roles.contains(&"host")
}

impl Cluster {
    pub(super) fn node(&self, id: u64) -> Option<&Node> {
        self.nodes.iter().find(|node| node.node_id == id)
    }

    fn report(&self, id: u64) -> Option<&MemberReport> {
        self.status.members.iter().find(|member| member.node == id)?.report.as_ref()
    }

    fn has_caught_up(&self, id: u64) -> bool {
        let newest =
            self.status.members.iter().filter_map(|member| Some(member.report.as_ref()?.applied_index)).max();
        self.report(id)
            .is_some_and(|report| report.leader.is_some() && Some(report.applied_index + LAG_MAX) >= newest)
    }

    /// These nodes in the order of their update: hosts without a log, then servers, and the leader last.
    pub(super) fn in_order(&self, ids: &BTreeSet<u64>) -> Vec<&Node> {
        let mut nodes: Vec<_> = self.nodes.iter().filter(|node| ids.contains(&node.node_id)).collect();
        nodes.sort_by_key(|node| (node.raft_role == Some("leader"), node.raft_role.is_some(), &node.node));
        nodes
    }

    /// Fails unless the node is up, and the other servers can keep the quorum. With one or two they never can, so all must
    /// be up.
    pub(super) fn check(&self, node: &Node) -> Result {
        let name = &node.node;
        let is_down = node.state == "lost" || node.raft_role.is_some() && self.report(node.node_id).is_none();
        if is_down {
            let hint = "bring it back, or name the other nodes instead of `--all`";
            return Err(Failure::refused(format!("node {name} is down")).hint(hint));
        }
        let voters: Vec<_> =
            self.status.members.iter().filter(|member| member.role() == MemberRole::Voter).collect();
        let missing =
            voters.iter().filter(|voter| voter.node != node.node_id && !self.has_caught_up(voter.node));
        let missing: Vec<&str> = missing.map(|voter| voter.name.as_str()).collect();
        let is_voter = voters.iter().any(|voter| voter.node == node.node_id);
        if !missing.is_empty() && voters.len() - missing.len() - usize::from(is_voter) <= voters.len() / 2 {
            let verb = if missing.len() == 1 { "is" } else { "are" };
            let problem = format!(
                "updating {name} would cost the quorum: {} {verb} down or behind",
                missing.join(", ")
            );
            return Err(Failure::refused(problem)
                .hint("run `blixard cluster status`, and bring the servers back first"));
        }
        Ok(())
    }

    /// What the node still lacks. `None` once it is back.
    pub(super) fn awaited_of(&self, node: &Node, since: &mut Return) -> Option<&'static str> {
        let is_reachable = node.raft_role.is_none() || self.report(node.node_id).is_some();
        since.was_unreachable |= !is_reachable || node.state == "lost";
        since.first_heartbeat = since.first_heartbeat.or(node.last_seen_ms);
        let has_rebooted = match &since.boot_before {
            Some(before) => node.boot_id.as_ref().is_some_and(|now| now != before),
            None => since.was_unreachable,
        };
        if since.expects_reboot && !has_rebooted {
            Some("the node to reboot")
        } else if !is_reachable || matches!(node.state, "lost") {
            Some("the node's daemon")
        } else if is_host(node)
            && node.last_seen_ms <= since.first_heartbeat.map(|at| at + HEARTBEAT_JITTER_MS)
        {
            Some("the node's heartbeat")
        } else if node.raft_role.is_some() && !self.has_caught_up(node.node_id) {
            Some("the server to catch up")
        } else {
            None
        }
    }

    /// The VMs that must be healthy again after an update. A replica's second instance goes away by itself.
    pub(super) fn healthy_vms(&self) -> BTreeSet<String> {
        self.vms.iter().filter(|vm| vm.status == "healthy").map(|vm| vm.vm.clone()).collect()
    }

    /// Describes those of `expected` that should run and are not healthy. `None` if there is none.
    pub(super) fn awaited_vms(&self, expected: &BTreeSet<String>) -> Option<String> {
        let is_missing = |vm: &&Vm| {
            expected.contains(&vm.vm)
                && vm.desired == "running"
                && !matches!(vm.status, "healthy" | "deleting")
        };
        let mut missing = self.vms.iter().filter(is_missing);
        let first = missing.next()?.progress().text;
        Some(match missing.count() {
            0 => format!("a VM to be healthy ({first})"),
            others => format!("{} to be healthy ({first})", count(others + 1, "VM")),
        })
    }
}

#[cfg(test)]
mod tests {
    use blixard_api::v1::{self, MemberStatus, NodeState, Role};

    use super::*;

    /// Servers `n1`…, of which the first leads, with their applied indexes; and the host `n9` without a log.
    fn cluster(applied: &[Option<u64>]) -> Cluster {
        let node = |id: u64| v1::Node {
            id,
            name: format!("n{id}"),
            roles: vec![Role::Host.into()],
            state: NodeState::Ready.into(),
            member: (id < 9).then_some(MemberRole::Voter.into()),
            leads: id == 1,
            last_seen_ms: Some(5),
            boot_id: "first".to_owned(),
            ..v1::Node::default()
        };
        let member = |(id, applied): (u64, &Option<u64>)| MemberStatus {
            node: id,
            name: format!("n{id}"),
            role: MemberRole::Voter.into(),
            report: applied.map(|applied_index| MemberReport {
                applied_index,
                leader: Some(1),
                ..Default::default()
            }),
            ..MemberStatus::default()
        };
        let status =
            StatusResponse { members: (1..).zip(applied).map(member).collect(), ..StatusResponse::default() };
        let nodes = (1..=applied.len() as u64).chain([9]).map(|id| Node::from(node(id))).collect();
        Cluster { status, nodes, vms: Vec::new() }
    }

    #[test]
    fn hosts_go_first_and_the_leader_last() {
        let cluster = cluster(&[Some(1); 3]);
        let order: Vec<_> = cluster.in_order(&[1, 2, 3, 9].into()).iter().map(|node| node.node_id).collect();
        assert_eq!(order, [9, 2, 3, 1]);
    }

    #[test]
    fn server_is_updated_only_while_the_others_keep_the_quorum() {
        let (up, behind) = (Some(500), Some(1));
        let cases: [(&[Option<u64>], u64, &str); 8] = [
            (&[up], 1, ""),
            (&[up, up], 2, ""),
            (&[up, up, up], 2, ""),
            (&[up, up, None], 2, "updating n2 would cost the quorum: n3 is down or behind"),
            (&[up, up, behind], 2, "updating n2 would cost the quorum: n3 is down or behind"),
            (&[up, up, None], 3, "node n3 is down"),
            (&[up, up, None], 9, ""),
            (&[up, up, up, up, None], 2, ""),
        ];
        for (applied, id, expected) in cases {
            let cluster = cluster(applied);
            let refusal = cluster.check(cluster.node(id).unwrap()).err().map(|failure| failure.message());
            assert_eq!(refusal.unwrap_or_default(), expected, "{applied:?}, n{id}");
        }
    }

    #[test]
    fn node_is_back_after_a_new_boot_and_a_new_heartbeat() {
        let mut cluster = cluster(&[Some(1); 3]);
        let mut since =
            Return { boot_before: Some("first".to_owned()), expects_reboot: true, ..Return::default() };
        assert_eq!(cluster.awaited_of(&cluster.nodes[1], &mut since), Some("the node to reboot"));
        cluster.nodes[1].boot_id = Some("second".to_owned());
        assert_eq!(cluster.awaited_of(&cluster.nodes[1], &mut since), Some("the node's heartbeat"));
        cluster.nodes[1].last_seen_ms = Some(6);
        assert_eq!(cluster.awaited_of(&cluster.nodes[1], &mut since), Some("the node's heartbeat"));
        cluster.nodes[1].last_seen_ms = Some(305);
        assert_eq!(cluster.awaited_of(&cluster.nodes[1], &mut since), None);
    }
}
