//! Text and JSON output about failover, in `status` and `cluster failover`.

use blixard_api::v1::FailoverStatus;
use serde::Serialize;

use crate::output::list;

/// Whether the VMs of an unreachable host are started elsewhere.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Failover {
    pub(crate) paused: bool,
    paused_by_operator: bool,
    /// The servers that paused failover when they shut down.
    paused_for: Vec<String>,
    /// The hosts that have not yet confirmed that failover is paused, so their leases may still expire.
    unconfirmed: Vec<String>,
    /// The hosts that have not confirmed a new lease deadline since failover was resumed. Their VMs do not fail over
    /// automatically.
    disarmed: Vec<String>,
    /// The hosts that may hold the longer lease that a daemon obtains before it is stopped on purpose. Their VMs do not
    /// fail over until it expires.
    extended: Vec<String>,
}

impl From<FailoverStatus> for Failover {
    fn from(status: FailoverStatus) -> Self {
        let FailoverStatus { paused, paused_by_operator, paused_for, unconfirmed, disarmed, extended } =
            status;
        Self { paused, paused_by_operator, paused_for, unconfirmed, disarmed, extended }
    }
}

impl Failover {
    /// The failover state as text: `on`, or why failover is paused.
    pub(crate) fn summary(&self) -> String {
        let servers = list(&self.paused_for, ", ");
        match (self.paused_by_operator, self.paused_for.len()) {
            (true, _) => "paused until `blixard cluster failover resume`".to_owned(),
            (false, 0) => "on".to_owned(),
            (false, 1) => format!("paused until {servers} is back"),
            (false, _) => format!("paused until {servers} are back"),
        }
    }

    /// Describes the hosts that are exceptions to the cluster-wide failover state, with one sentence for each cause.
    pub(crate) fn exceptions(&self) -> Vec<String> {
        let extended = if self.paused { &[] } else { self.extended.as_slice() };
        let causes = [
            (self.unconfirmed.as_slice(), "the pause is not confirmed, so the lease may still expire"),
            (&self.disarmed, "no automatic failover until a new lease deadline is confirmed"),
            (extended, "no failover until the extended lease from a daemon restart expires"),
        ];
        let present = causes.into_iter().filter(|(hosts, _)| !hosts.is_empty());
        present.map(|(hosts, cause)| format!("{}: {cause}", list(hosts, ", "))).collect()
    }
}
