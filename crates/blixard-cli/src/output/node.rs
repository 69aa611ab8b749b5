//! Text and JSON output of `node cordon`, `uncordon`, `drain` and `lost`.

use std::io::{self, Write as _};

use blixard_proto::v1;
use blixard_view::{Label as _, count, node_status, one_line};
use serde::Serialize;

use super::style::Out;

/// The JSON output of `blixard node cordon`, `node uncordon`, `node drain`.
#[derive(Debug, Serialize)]
#[expect(clippy::struct_field_names, reason = "field names are JSON keys")]
pub(crate) struct Eligibility {
    node: String,
    /// The node's state: ready, cordoned, draining, lost, leaving, joining.
    state: &'static str,
    /// Whether the node accepts new VMs: `eligible` or `ineligible`.
    eligibility: &'static str,
    /// Number of VMs on the node.
    vms: u64,
    /// VMs that a drain cannot move at the moment.
    staying: Vec<StuckVm>,
    /// VMs whose closure only draining nodes have.
    #[serde(rename = "soleCopies")]
    sole_copies: Vec<StuckVm>,
}

#[derive(Debug, Serialize)]
struct StuckVm {
    vm: String,
    reason: String,
}

/// The JSON output of `blixard node lost`.
#[derive(Debug, Serialize)]
pub(crate) struct Lost {
    node: String,
    /// Whether the node was declared lost; false in a dry run.
    declared: bool,
    /// Number of VMs on the lost node that will be placed on other hosts.
    vms: u64,
    /// Risks of declaring the node lost.
    warnings: Vec<String>,
}

impl From<v1::SetAdmissionResponse> for Eligibility {
    fn from(response: v1::SetAdmissionResponse) -> Self {
        let convert = |stuck: v1::StayingVm| StuckVm { vm: stuck.vm, reason: stuck.reason };
        Self {
            node: response.node,
            state: v1::NodeState::label_of(response.state),
            eligibility: if response.state == i32::from(v1::NodeState::Ready) {
                "eligible"
            } else {
                "ineligible"
            },
            vms: response.vms,
            staying: response.staying.into_iter().map(convert).collect(),
            sole_copies: response.sole_copies.into_iter().map(convert).collect(),
        }
    }
}

impl Lost {
    pub(crate) fn of(response: v1::DeclareLostResponse, declared: bool) -> Self {
        Self { node: response.node, declared, vms: response.vms, warnings: response.warnings }
    }
}

/// One VM and its destination in the output of `node drain --dry-run`.
#[derive(Debug, Serialize)]
pub(crate) struct PlannedMove {
    pub(crate) vm: String,
    /// The host that the scheduler would move the VM to now; null if the VM cannot move.
    pub(crate) to: Option<String>,
    /// Why the VM cannot move off the draining node.
    pub(crate) reason: Option<String>,
}

pub(crate) fn eligibility(out: &mut Out<'_>, result: &Eligibility) -> io::Result<()> {
    writeln!(out, "{}: {}, {}", result.node, node_status(result.state, result.vms), count(result.vms, "VM"))?;
    for StuckVm { vm, reason } in &result.sole_copies {
        writeln!(
            out,
            "  {vm} cannot start while {} is off, which has its only closure: {}",
            result.node,
            one_line(reason)
        )?;
    }
    result
        .staying
        .iter()
        .try_for_each(|stuck| writeln!(out, "  {} stays: {}", stuck.vm, one_line(&stuck.reason)))
}

pub(crate) fn lost(out: &mut Out<'_>, result: &Lost) -> io::Result<()> {
    let Lost { node, vms, .. } = result;
    if result.declared {
        writeln!(out, "{node}: declared lost; {} will be rescheduled", count(*vms, "VM"))?;
    } else {
        writeln!(
            out,
            "{node}: {} would be rescheduled, and would run twice if the node is still on",
            count(*vms, "VM")
        )?;
    }
    result.warnings.iter().try_for_each(|warning| writeln!(out, "  warning: {}", one_line(warning)))
}
