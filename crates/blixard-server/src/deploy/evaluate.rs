//! Evaluates a deployment's flake, and validates the specs of its VMs.

use blixard_core::deploy::validate::{ValidationError, admit};
use blixard_core::model::EvaluationKey;
use blixard_core::model::command::CacheEvaluation;
use blixard_core::ports::nix::{EvaluateError, Evaluated, PartialResult, group_vm_errors};
use blixard_proto::hint::with_hint;
use blixard_proto::v1::deploy_event::{self, Evaluating, Event};
use blixard_types::StorePath;
use tokio::sync::mpsc;
use tonic::Status;

use super::early_build::Batches;
use super::eval_cache::{self, Recalled};
use super::{DeployOrder, Events, emit, sink, size};
use crate::{Builder, status};

/// Checks that the flake's source in the Nix store has the hash that the caller sent, so that exactly the caller's
/// source is evaluated.
async fn check_source(builder: &Builder, order: &DeployOrder) -> Result<(), Status> {
    let path = &order.source.path;
    let found = builder.store.nar_hash(path.clone()).await.map_err(|error| status::nix_command(&error))?;
    match found {
        Some(hash) if hash == order.source.nar_hash => Ok(()),
        Some(hash) => {
            let wanted = order.source.nar_hash;
            let text = format!("source {path} has hash {hash} on the builder, but was locked with {wanted}");
            Err(Status::failed_precondition(text))
        }
        None => Err(absent("source", path)),
    }
}

async fn check_lock(builder: &Builder, order: &DeployOrder) -> Result<(), Status> {
    let lock = order.source.lock.iter().cloned().collect();
    let missing = builder.store.missing(lock).await.map_err(|error| status::nix_command(&error))?;
    match missing.first() {
        None => Ok(()),
        Some(lock) => Err(absent("lock file", lock)),
    }
}

fn absent(what: &str, path: &StorePath) -> Status {
    let text = format!("the {what} {path} is not in the builder's store");
    with_hint(Status::failed_precondition(text), "run `blixard deploy` again to upload the missing path")
}

pub(super) async fn evaluate(
    builder: &Builder,
    order: &DeployOrder,
    key: EvaluationKey,
    batches: Option<Batches>,
    events: &Events,
) -> Result<(Recalled, Option<CacheEvaluation>), Status> {
    check_source(builder, order).await?;
    check_lock(builder, order).await?;
    emit(events, Event::Evaluating(Evaluating {})).await;
    let (source, selection) = (order.source.clone(), order.selection.clone());
    let (refuse, mut refusal) = mpsc::channel(1);
    let partial = |result| match (result, &batches) {
        (PartialResult::Counted(vms), _) => {
            if let Err(status) = size::check_count(vms) {
                drop(refuse.try_send(status));
            }
        }
        (PartialResult::Evaluated(vms), Some(batches)) => drop(batches.send(vms)),
        (PartialResult::Evaluated(_), None) => {}
    };
    let evaluating = builder.evaluator.evaluate_in_batches(
        order.id.to_string(),
        source,
        selection,
        sink(events),
        &partial,
    );
    let evaluated = tokio::select! {
        biased;
        Some(status) = refusal.recv() => return Err(status),
        evaluated = evaluating => evaluated,
    };
    if let Err(EvaluateError::Failed { trace, .. }) = &evaluated
        && order.show_trace
    {
        emit(events, Event::Message(deploy_event::Message { text: trace.clone() })).await;
    }
    let Evaluated { vms: evaluated, configurations, name, on_failure } =
        evaluated.map_err(|error| status::evaluate(&error))?;
    if evaluated.is_empty() {
        let hint = "define at least one `microvms.<name>` output (the README has an example); to remove the last \
             VM, run `blixard vm delete`";
        return Err(with_hint(Status::invalid_argument("the flake's `microvms` is empty"), hint));
    }
    let vms = admit(evaluated).map_err(|problems| refused(&problems))?;
    let outs = vms.iter().map(|vm| vm.out.clone()).collect();
    let missing = builder.store.missing(outs).await.map_err(|error| status::nix_command(&error))?;
    let found = Recalled { vms, missing: missing.into_iter().collect(), configurations, name, on_failure };
    let memory = eval_cache::memory(key, &found);
    Ok((found, memory))
}

fn refused(problems: &[ValidationError]) -> Status {
    let errors = problems.iter().map(|error| {
        // The code below relies on a validation error being displayed as `ATTRIBUTE: PROBLEM`.
        let (whole, problem) = (error.to_string(), error.problem.to_string());
        let attribute = whole.strip_suffix(&format!(": {problem}")).unwrap_or(&error.attribute);
        (attribute.to_owned(), problem)
    });
    let hint = problems.first().map_or("", ValidationError::hint);
    with_hint(Status::invalid_argument(group_vm_errors(errors)), hint)
}
