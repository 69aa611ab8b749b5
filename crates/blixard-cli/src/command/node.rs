//! `blixard node …`.

use std::time::Duration;

use blixard_proto::v1::{Admission, DeclareLostRequest, ListNodesRequest, SetAdmissionRequest};

use super::{Session, call, millis, request_id, unconfirmed, waiting_call};
use crate::args::cluster::{DrainArgs, LostArgs, NodeArg};
use crate::error::{ErrorKind, Failure};
use crate::output::json::{self, Node, Nodes, ReadAt};
use crate::output::node::{Eligibility, Lost, eligibility, lost as lost_text};
use crate::output::{Format, text};

/// How long `node drain` waits without a deadline.
const DRAIN_WAIT: Duration = Duration::from_mins(30);
/// Additional wait after the deadline, for the guests to shut down.
const AFTER_DEADLINE: Duration = Duration::from_mins(5);

pub(super) async fn list(session: &mut Session<'_>, stale: bool) -> Result<(), Failure> {
    let answer = session.cluster().list_nodes(call(ListNodesRequest { stale })).await?.into_inner();
    let nodes = answer.nodes.into_iter().map(Node::from).collect();
    let nodes = Nodes { nodes, read: ReadAt::new(answer.incarnation, answer.revision) };
    match session.format {
        Format::Json => json::write(session.out, &nodes),
        Format::Table => Ok(text::nodes(session.out, &nodes.nodes, session.width)?),
    }
}

pub(super) async fn cordon(session: &mut Session<'_>, args: NodeArg) -> Result<(), Failure> {
    let request = request(args.node, Admission::Cordoned)?;
    set_eligibility(session, request, Duration::ZERO).await.map(drop)
}

pub(super) async fn uncordon(session: &mut Session<'_>, args: NodeArg) -> Result<(), Failure> {
    let request = request(args.node, Admission::Open)?;
    set_eligibility(session, request, Duration::ZERO).await.map(drop)
}

pub(super) async fn drain(session: &mut Session<'_>, args: DrainArgs) -> Result<(), Failure> {
    let longest = args.deadline.map_or(DRAIN_WAIT, |deadline| deadline.saturating_add(AFTER_DEADLINE));
    let wait = if args.no_wait { Duration::ZERO } else { longest };
    let request = SetAdmissionRequest {
        max_parallel: args.max_parallel,
        deadline_in_ms: args.deadline.map(millis),
        wait_ms: millis(wait),
        ..request(args.node.node, Admission::Draining)?
    };
    if !args.no_wait {
        session.reporter.line(format_args!("waiting up to {} s for it to be empty", wait.as_secs()));
    }
    let drained = set_eligibility(session, request, wait).await?;
    if args.no_wait || drained.is_empty() {
        return Ok(());
    }
    let error = std::io::Error::other(drained.still_there());
    let hint = format!(
        "the drain continues in the background; cancel it with `blixard node uncordon {}`",
        drained.node()
    );
    Err(Failure::new(ErrorKind::Unfinished, error).hint(hint))
}

pub(super) async fn lost(session: &mut Session<'_>, args: LostArgs) -> Result<(), Failure> {
    let request = DeclareLostRequest {
        request_id: request_id()?.to_vec().into(),
        node: args.node.node,
        force: args.force,
        dry_run: !args.confirm,
    };
    let answer = Lost::of(session.cluster().declare_lost(call(request)).await?.into_inner(), args.confirm);
    match session.format {
        Format::Json => json::write(session.out, &answer)?,
        Format::Table => lost_text(session.out, &answer)?,
    }
    if args.confirm { Ok(()) } else { Err(unconfirmed()) }
}

fn request(node: String, admission: Wanted) -> Result<SetAdmissionRequest, Failure> {
    let request_id = request_id()?.to_vec().into();
    Ok(SetAdmissionRequest {
        request_id,
        node,
        admission: admission.into(),
        ..SetAdmissionRequest::default()
    })
}

async fn set_eligibility(
    session: &mut Session<'_>,
    request: SetAdmissionRequest,
    wait: Duration,
) -> Result<Eligibility, Failure> {
    let answer = session.cluster().set_admission(waiting_call(request, wait)).await?.into_inner();
    let answer = Eligibility::from(answer);
    match session.format {
        Format::Json => json::write(session.out, &answer)?,
        Format::Table => eligibility(session.out, &answer)?,
    }
    Ok(answer)
}
