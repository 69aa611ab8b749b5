//! `blixard node drain --move-volumes`. The leader begins each move; this command reports them.

use std::collections::BTreeMap;
use std::io::Write as _;

use blixard_api::v1::{Admission, MoveVolumesRequest, MoveVolumesResponse, Operation, RemainingVm};
use blixard_api::view::{Label as _, count, move_downtime, move_route, one_line};
use serde_json::json;

use super::{BLOCKED_POLLS, DrainArgs, await_copies};
use crate::commands::node::cordon;
use crate::error::{Failure, Result};
use crate::output::json::some;
use crate::output::repeats::{Repeats, VmLine, write_indented};
use crate::resources::operation::{self, OperationProgress};
use crate::session::{Session, call, millis, request_id};

async fn submit(session: &Session<'_>, request: MoveVolumesRequest) -> Result<MoveVolumesResponse> {
    Ok(session.operations().move_volumes(call(request)).await?.into_inner())
}

pub(in crate::commands::node) async fn run(session: &mut Session<'_>, args: DrainArgs) -> Result {
    let node = args.node.node;
    let request = MoveVolumesRequest {
        request_id: request_id()?,
        node: node.clone(),
        max_parallel: args.max_parallel,
        deadline_in_ms: args.deadline.map(millis),
        dry_run: args.dry_run,
    };
    let mut found = submit(session, request.clone()).await?;
    if args.dry_run || args.no_wait {
        return print(session, &node, &found, args.dry_run);
    }
    session.survive_restarts();
    let repeats = Repeats::new(session.out.wide);
    let mut progress =
        VolumeDrainProgress { repeats, vms: found.vms.len(), ..VolumeDrainProgress::default() };
    let mut blocked_polls = 0;
    let background =
        format!("the drain continues in the background; cancel it with `blixard node uncordon {node}`");
    while !found.vms.is_empty() {
        progress.show(session, &found).await?;
        let is_moving = found.vms.iter().any(|vm| vm.operation.is_some());
        let is_blocked = !is_moving && found.vms.iter().any(|vm| vm.blocked) && args.deadline.is_none();
        blocked_polls = if is_blocked { blocked_polls + 1 } else { 0 };
        if !found.draining {
            return Err(Failure::unfinished(format!("the drain of {node} was cancelled")));
        } else if blocked_polls >= BLOCKED_POLLS
            || progress.failures.values().any(|failures| *failures >= FAILURES_MAX)
        {
            print(session, &node, &found, false)?;
            let left = count(found.vms.len(), "VM");
            return Err(Failure::unfinished(format!("{left} cannot move away from {node}")).hint(background));
        }
        tokio::time::sleep(session.poll_interval).await;
        match submit(session, MoveVolumesRequest { dry_run: true, ..request.clone() }).await {
            // Reads fail during an election, but the drain continues.
            Err(failure) if failure.is_temporary() => {}
            result => found = result?,
        }
    }
    progress.show(session, &found).await?;
    let request = cordon::request(node, Admission::Draining)?;
    let request = blixard_api::v1::SetAdmissionRequest { max_parallel: args.max_parallel, ..request };
    let emptied = cordon::submit(session, &request).await?;
    await_copies(session, request, emptied).await?.print(session)
}

/// The command stops waiting once the move of one VM has failed this often.
const FAILURES_MAX: u32 = 3;

#[derive(Default)]
struct VolumeDrainProgress {
    bar: OperationProgress,
    /// The moves in progress, by ID.
    moves: BTreeMap<u64, Operation>,
    /// The last reason that was shown for each VM that stays.
    reasons: BTreeMap<String, String>,
    failures: BTreeMap<String, u32>,
    /// The number of VMs that were on the node at first.
    vms: usize,
    repeats: Repeats,
}

impl VolumeDrainProgress {
    async fn show(&mut self, session: &mut Session<'_>, found: &MoveVolumesResponse) -> Result {
        let open = found.vms.iter().filter_map(|vm| vm.operation.as_ref()).filter(|open| open.id > 0);
        let open: BTreeMap<u64, Operation> = open.map(|open| (open.id, open.clone())).collect();
        let before = std::mem::replace(&mut self.moves, open);
        let mut lines = Vec::new();
        for earlier in before.values().filter(|earlier| !self.moves.contains_key(&earlier.id)) {
            let ended = crate::operation::next(&session.channel, earlier.id, session.poll_interval).await?;
            let text = one_line(&operation::outcome(&ended));
            if crate::operation::check(&ended).is_ok() {
                lines.push(VmLine { vm: &earlier.vm, node: &earlier.to_node, text });
            } else {
                *self.failures.entry(ended.vm).or_default() += 1;
                // The text has the operation's number, so it differs even if the cause is the same.
                let cause = VmLine { vm: &earlier.vm, node: &earlier.to_node, text: one_line(&ended.reason) };
                if self.repeats.admits_stage(&cause, self.vms) {
                    session.reporter.line(text);
                }
            }
        }
        for begun in self.moves.values().filter(|open| !before.contains_key(&open.id)) {
            let text = one_line(&format!("{}: moving {}", begun.vm, move_route(begun)));
            lines.push(VmLine { vm: &begun.vm, node: &begun.to_node, text });
        }
        for RemainingVm { vm, reason, .. } in found.vms.iter().filter(|vm| vm.blocked) {
            if self.reasons.insert(vm.clone(), reason.clone()).as_ref() != Some(reason) {
                let text = format!("{vm} stays for now: {}", one_line(reason));
                lines.push(VmLine { vm, node: "", text });
            }
        }
        let mut texts: Vec<_> =
            lines.into_iter().filter_map(|line| self.repeats.stage(line, self.vms)).collect();
        texts.extend(self.repeats.progress(self.vms.saturating_sub(found.vms.len()), 0, self.vms));
        for text in texts {
            session.reporter.line(text);
        }
        if let Some(first) = self.moves.values().next() {
            self.bar.hides_phases = self.repeats.condenses(self.vms);
            self.bar.show(&mut session.reporter, first);
        }
        Ok(())
    }
}

fn print(session: &mut Session<'_>, node: &str, found: &MoveVolumesResponse, is_dry_run: bool) -> Result {
    let entry = |vm: &RemainingVm| {
        let to = vm.operation.as_ref().and_then(|open| some(&open.to_node));
        let method = vm.operation.as_ref().map(|open| open.method().label());
        json!({ "vm": vm.vm, "to": to, "method": method, "reason": some(&vm.reason) })
    };
    let moves: Vec<_> = found.vms.iter().map(entry).collect();
    let (state, moves_verb, stays) = if is_dry_run {
        ("would be drained", "would move", "would stay")
    } else {
        ("draining", "moves", "stays")
    };
    session.print(&json!({ "node": node, "dryRun": is_dry_run, "moves": moves }), |out| {
        writeln!(out, "{node}: {state}, {}", count(found.vms.len(), "VM"))?;
        let lines = found.vms.iter().map(|RemainingVm { vm, operation, reason, .. }| {
            let text = match operation {
                // A move that has begun has an ID.
                Some(planned) if is_dry_run && planned.id == 0 => format!(
                    "{vm} {moves_verb} {}; downtime: {}",
                    one_line(&move_route(planned)),
                    move_downtime(planned)
                ),
                Some(operation) => format!("{vm} {moves_verb} {}", one_line(&move_route(operation))),
                None => format!("{vm} {stays}: {}", one_line(reason)),
            };
            VmLine { vm, node: "", text }
        });
        write_indented(out, lines.collect())
    })
}
