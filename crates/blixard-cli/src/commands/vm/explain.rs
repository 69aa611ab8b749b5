//! `blixard vm explain`.

use std::io::{self, Write};

use blixard_api::v1::{self, ExplainVmRequest, node_verdict};
use blixard_api::view::{Label as _, mebibytes, one_line, score_reasons, utc};
use blixard_model::VmId;
use serde::Serialize;

use crate::error::Result;
use crate::output::json::some;
use crate::output::table::Table;
use crate::output::{Format, Out, or_nothing};
use crate::resources::event::{Event, write_details};
use crate::resources::group::{Group, write_json};
use crate::session::{Session, call};

/// The status of a VM that has run to completion successfully. Such a VM is not scheduled again.
const DONE: &str = "succeeded";

pub(super) async fn run(session: &mut Session<'_>, vm: &VmId, stale: bool) -> Result {
    let explanation = read(session, vm, stale).await?;
    session.print(&explanation, |out| write_text(out, &explanation))
}

async fn read(session: &Session<'_>, vm: &VmId, stale: bool) -> Result<Explanation> {
    let request = ExplainVmRequest { vm: vm.to_string(), stale };
    Ok(session.vms().explain(call(request)).await?.into_inner().into())
}

pub(super) async fn run_on_group(session: &mut Session<'_>, group: &Group, stale: bool) -> Result {
    let mut explanations = Vec::new();
    for (id, _) in &group.replicas {
        explanations.push(read(session, id, stale).await?);
    }
    if session.format == Format::Json {
        return write_json(session.out, group, &explanations);
    }
    for (index, explanation) in explanations.iter().enumerate() {
        if index > 0 {
            writeln!(session.out)?;
        }
        write_text(session.out, explanation)?;
    }
    Ok(())
}

/// The JSON output of `blixard vm explain`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Explanation {
    vm: String,
    status: &'static str,
    node: Option<String>,
    /// Why the VM is pending.
    waiting_on: Option<String>,
    /// The node that the scheduler would choose for the VM now.
    best: Option<String>,
    /// The scheduler's result for each node: eligible nodes first, by descending score.
    nodes: Vec<Verdict>,
    /// The event of the last change to the VM that a user requested.
    last_change: Option<Event>,
}

/// The scheduler's result for one node.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Verdict {
    node: String,
    node_id: u64,
    /// Why the VM cannot be placed on this node; null if it can.
    refusal: Option<String>,
    /// The node's scheduling score for the VM; null if the node is not eligible.
    score: Option<Score>,
    /// The refusal or the parts of the score, for the table.
    #[serde(skip)]
    reason: String,
}

/// The scheduler's rating of a node for a VM. `points` is the sum of the next five fields.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
struct Score {
    points: i32,
    /// The part of the node's scheduling score that comes from host labels that the VM prefers.
    preference: i32,
    /// The part of the node's scheduling score that comes from the VM's affinity rules that the node satisfies.
    affinity: i32,
    /// The part of the node's scheduling score that comes from VMs on the node that this VM should avoid.
    anti_affinity: i32,
    /// The part of the node's scheduling score that comes from the other replicas of the VM's group on the node.
    replicas: i32,
    /// The part of the node's scheduling score that comes from the outcome of the VM's last run on the node.
    history: i32,
    /// The node's free memory in MiB, not counting the VM that is being explained.
    free_memory_mib: u64,
    /// Whether the node already has the VM's Nix closure. Such a node is preferred to nodes with only a slightly higher
    /// score.
    has_closure: bool,
}

impl From<v1::ExplainVmResponse> for Explanation {
    fn from(response: v1::ExplainVmResponse) -> Self {
        Self {
            vm: response.vm,
            status: v1::VmStatus::label_of(response.status),
            node: some(response.node),
            waiting_on: some(response.waiting_on),
            best: some(response.best),
            nodes: response.verdicts.into_iter().map(Verdict::from).collect(),
            last_change: response.asked.map(Event::from),
        }
    }
}

impl From<v1::NodeVerdict> for Verdict {
    fn from(verdict: v1::NodeVerdict) -> Self {
        let (reason, refusal, score) = match verdict.verdict {
            Some(node_verdict::Verdict::Refusal(refusal)) => {
                (format!("not eligible: {}", one_line(&refusal)), Some(refusal), None)
            }
            Some(node_verdict::Verdict::Merit(merit)) => {
                (score_reasons(&merit), None, Some(Score::from(merit)))
            }
            // A newer daemon sent a kind of scheduling result that this version does not know.
            None => ("unknown".to_owned(), None, None),
        };
        Self { node: verdict.name, node_id: verdict.node, refusal, score, reason }
    }
}

impl From<node_verdict::Merit> for Score {
    fn from(merit: node_verdict::Merit) -> Self {
        Self {
            points: merit.points,
            preference: merit.preference,
            affinity: merit.affinity,
            anti_affinity: merit.anti_affinity,
            replicas: merit.replicas,
            history: merit.history,
            free_memory_mib: merit.free_memory_mib,
            has_closure: merit.has_closure,
        }
    }
}

fn write_text(out: &mut Out<'_>, result: &Explanation) -> io::Result<()> {
    let vm = &result.vm;
    match &result.node {
        Some(node) => writeln!(out, "{vm} is {} on {node}.", result.status)?,
        None => writeln!(out, "{vm} is {} and not on any host.", result.status)?,
    }
    if let Some(change) = &result.last_change {
        write!(out, "Last change: ")?;
        write_event(out, change)?;
    }
    if let Some(waiting) = &result.waiting_on {
        writeln!(out, "Pending because: {}", one_line(waiting))?;
    }
    match &result.best {
        _ if result.status == DONE => {
            writeln!(out, "The task has finished. `blixard vm start` or a new generation runs it again.")?;
        }
        Some(best) => writeln!(out, "Best node now: {best}")?,
        None => writeln!(out, "Best node now: none is eligible")?,
    }
    writeln!(out)?;
    let mut table = Table::new(["NODE", "SCORE", "FREE MEMORY", "REASON"]);
    for verdict in &result.nodes {
        let score = verdict.score.as_ref();
        table.row([
            verdict.node.clone(),
            or_nothing(score.map(|score| score.points)),
            or_nothing(score.map(|score| mebibytes(score.free_memory_mib))),
            verdict.reason.clone(),
        ]);
    }
    table.write(out)
}

/// Writes an event without the name of its VM, for output that has already named the VM.
fn write_event(out: &mut Out<'_>, event: &Event) -> io::Result<()> {
    write!(out, "{}", event.event)?;
    write_details(out, event)?;
    if let Some(by) = &event.by {
        write!(out, ", by {}", one_line(by))?;
    }
    writeln!(out, ", at {} (revision {})", utc(event.at_ms), event.revision)
}
