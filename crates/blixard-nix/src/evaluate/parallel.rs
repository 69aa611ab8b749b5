//! Runs the batches of an evaluation concurrently. `blixard_core::deploy::batches` chooses their sizes.

use std::collections::{BTreeMap, BTreeSet};

use blixard_core::deploy::batches::{BatchSizer, default_jobs};
use blixard_core::ports::nix::{EvaluateError, EvaluatedVm, NixProgress, PartialResult, ProgressSink};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::MutexGuard;

use super::expression::Wanted;
use super::{Evaluation, Stopped};
use crate::batches::batches;
use crate::cli::EvaluationLimits;
use crate::memory;

/// The number of Nix processes that an evaluation may run at once.
pub(crate) fn jobs(limits: &EvaluationLimits) -> usize {
    limits.jobs.unwrap_or_else(|| {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        default_jobs(cores, memory::available(), limits.memory_max)
    })
}

impl Evaluation<'_> {
    pub(crate) fn sizer(&self) -> MutexGuard<'_, BatchSizer> {
        self.sizer.lock()
    }

    /// Evaluates the VMs that the cache lacks. The first failure stops the other processes.
    pub(super) async fn in_batches(
        &self,
        wanted: Vec<Wanted>,
        progress: &ProgressSink,
    ) -> Result<Vec<EvaluatedVm>, Stopped> {
        let (mut vms, mut waiting) = self.reuse(wanted, progress).await?;
        self.report(&vms, waiting.len());
        let (mut processes, mut running) = (FuturesUnordered::new(), BTreeMap::new());
        let mut started = 0_usize;
        loop {
            // Processes that start together get equal shares, because small batches repeat the work that VMs share.
            let size = self.sizer().next(waiting.len());
            while !waiting.is_empty() && running.len() < self.sizer().jobs() {
                let batch = take_batch(&mut waiting, size);
                started += 1;
                running.insert(started, batch.clone());
                processes.push(async move { (started, self.in_one_process(&batch, progress).await) });
            }
            let Some((number, result)) = processes.next().await else { return Ok(vms) };
            let batch = running.remove(&number).unwrap_or_default();
            match result {
                Ok((mut evaluated, guests_of_hosts)) => {
                    let (reused, others) = self.reuse(guests_of_hosts, progress).await?;
                    evaluated.extend(reused);
                    waiting.extend(others);
                    self.report(&evaluated, waiting.len() + running.values().map(Vec::len).sum::<usize>());
                    vms.extend(evaluated);
                }
                Err(Stopped::Error(error)) => {
                    self.shrink(&batch, error, progress)?;
                    waiting.splice(..0, batch);
                }
                // The other unfinished VMs may have errors too.
                Err(Stopped::Refused(_, nix_log)) => {
                    let suspects = batch.into_iter().chain(running.into_values().flatten()).chain(waiting);
                    let suspects = suspects.collect::<BTreeSet<_>>().into_iter().collect();
                    return Err(Stopped::Refused(Some(suspects), nix_log));
                }
            }
        }
    }

    fn report(&self, vms: &[EvaluatedVm], unfinished: usize) {
        if !vms.is_empty() && self.sizer().is_slow(unfinished) {
            (self.partial)(PartialResult::Evaluated(vms.to_vec()));
        }
    }

    /// Makes later batches smaller than one that has failed. Returns the error if that cannot help.
    fn shrink(
        &self,
        batch: &[Wanted],
        mut error: EvaluateError,
        progress: &ProgressSink,
    ) -> Result<(), EvaluateError> {
        match &mut error {
            EvaluateError::MemoryLimit { .. } if batch.len() > 1 => {
                self.sizer().ran_out_of_memory(batch.len());
            }
            EvaluateError::TimeLimit { .. } if batch.len() > 1 => self.sizer().timed_out(),
            EvaluateError::MemoryLimit { vm, .. } | EvaluateError::TimeLimit { vm, .. } => {
                *vm = batch.first().map(Wanted::attribute);
                return Err(error);
            }
            _ => return Err(error),
        }
        progress(NixProgress::Message { text: format!("{error}; retrying with fewer VMs at a time") });
        Ok(())
    }
}

/// The names of a batch must also fit on a command line.
pub(super) fn take_batch(waiting: &mut Vec<Wanted>, size: usize) -> Vec<Wanted> {
    let texts: Vec<_> = waiting.iter().take(size).map(Wanted::nix).collect();
    let size = batches(&texts, String::as_str).first().map_or(0, |fitting| fitting.len());
    waiting.drain(..size).collect()
}
