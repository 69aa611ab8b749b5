//! `blixard node cordon` and `uncordon`. A drain has the same request and result.

use std::io::{self, Write as _};

use blixard_api::v1::{self, Admission, SetAdmissionRequest, SetAdmissionResponse};
use blixard_api::view::{Label as _, count, node_status, one_line};
use serde::Serialize;

use crate::error::Result;
use crate::output::Out;
use crate::output::repeats::{VmLine, write_indented};
use crate::session::{Session, call, request_id};

pub(super) async fn run(session: &mut Session<'_>, node: String, admission: Admission) -> Result {
    let response = submit(session, &request(node, admission)?).await?;
    write_eligibility(session, response)
}

pub(super) async fn submit(
    session: &Session<'_>,
    request: &SetAdmissionRequest,
) -> Result<SetAdmissionResponse> {
    Ok(session.cluster().set_admission(call(request.clone())).await?.into_inner())
}

pub(super) fn request(node: String, admission: Admission) -> Result<SetAdmissionRequest> {
    Ok(SetAdmissionRequest {
        request_id: request_id()?,
        node,
        admission: admission.into(),
        ..Default::default()
    })
}

pub(super) fn write_eligibility(session: &mut Session<'_>, response: SetAdmissionResponse) -> Result {
    let result = Eligibility::from(response);
    session.print(&result, |out| write_text(out, &result))
}

/// The JSON output of `blixard node cordon`, `node uncordon`, `node drain`.
#[derive(Debug, Serialize)]
#[expect(clippy::struct_field_names, reason = "field names are JSON keys")]
struct Eligibility {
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

impl From<SetAdmissionResponse> for Eligibility {
    fn from(response: SetAdmissionResponse) -> Self {
        let is_ready = response.state() == v1::NodeState::Ready;
        let convert = |stuck: v1::StayingVm| StuckVm { vm: stuck.vm, reason: stuck.reason };
        Self {
            node: response.node,
            state: v1::NodeState::label_of(response.state),
            eligibility: if is_ready { "eligible" } else { "ineligible" },
            vms: response.vms,
            staying: response.staying.into_iter().map(convert).collect(),
            sole_copies: response.sole_copies.into_iter().map(convert).collect(),
        }
    }
}

fn write_text(out: &mut Out<'_>, result: &Eligibility) -> io::Result<()> {
    writeln!(out, "{}: {}, {}", result.node, node_status(result.state, result.vms), count(result.vms, "VM"))?;
    let mut lines = Vec::new();
    for StuckVm { vm, reason } in &result.sole_copies {
        let node = &result.node;
        let text = format!(
            "{vm} cannot start while {node} is off, which has its only closure: {}",
            one_line(reason)
        );
        lines.push(VmLine { vm, node: "", text });
    }
    for StuckVm { vm, reason } in &result.staying {
        lines.push(VmLine { vm, node: "", text: format!("{vm} stays: {}", one_line(reason)) });
    }
    write_indented(out, lines)
}
