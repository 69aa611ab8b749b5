//! Handles an assignment from a newer server that this version cannot decode. The VM is neither started nor stopped
//! because of it, and the host reports the error. The epoch (placement number) can always be decoded, so placements
//! still end as usual.

use blixard_model::{Epoch, GenerationNumber};

use super::lifecycle::down;
use super::{Action, Ended, Step, StopCause, VmMemory, report};
use crate::fencing::assignment::{Assignment, Intent, Unreadable};
use crate::model::VmReport;
use crate::ports::units::ObservedUnit;

/// Whether the host lets a VM's operations in this placement (epoch) continue, because it cannot decode the VM's
/// assignment.
pub(super) fn leaves_alone(assignment: Option<&Assignment>, epoch: Epoch) -> bool {
    assignment.is_some_and(|assignment| {
        assignment.epoch == epoch && matches!(assignment.intent, Intent::Unreadable(_))
    })
}

pub(super) fn step(epoch: Epoch, order: &Unreadable, unit: Option<&ObservedUnit>, memory: &VmMemory) -> Step {
    let Some(unit) = unit else { return absent(epoch, order, memory) };
    let generation = if unit.epoch == Some(epoch) { unit.generation } else { None };
    match generation {
        Some(_) if unit.is_up() => order.generation.map_or(Step::Wait(None), |generation| {
            let last_error = Some(order.reason.clone());
            report(memory, epoch, VmReport::Preparing { generation, last_error }, None)
        }),
        Some(running) => down(epoch, running, unit),
        // The VM's systemd unit belongs to a placement that has ended, so stop it.
        None => Step::Do(Action::Stop(StopCause::Replaced)),
    }
}

/// Handles a VM that has an undecodable assignment and no systemd unit. Ends its placement, so that another host can
/// run the VM.
fn absent(epoch: Epoch, order: &Unreadable, memory: &VmMemory) -> Step {
    let reason = order.reason.clone();
    let ended = match (begun(epoch, memory), order.generation) {
        // Report a failure of the VM and not of the host. The VM may have written to new volumes, which the servers
        // would forget after a host failure.
        (Some(ran), _) => Ended::failed(epoch, ran, reason),
        (None, Some(generation)) => Ended::host_failed(epoch, generation, reason),
        // Report nothing if the generation is unknown. The servers delay retries per generation, so without one they
        // would place the VM here again immediately, in an endless loop.
        (None, None) => return Step::Wait(None),
    };
    Step::end(ended)
}

/// The VM generation that this daemon has begun to run in this placement (epoch), if any.
fn begun(epoch: Epoch, memory: &VmMemory) -> Option<GenerationNumber> {
    let running = memory.running.filter(|started| started.epoch == epoch).map(|started| started.generation);
    running.or_else(|| match &memory.acknowledged {
        Some((at, VmReport::Starting { generation } | VmReport::Running { generation, .. }))
            if *at == epoch =>
        {
            Some(*generation)
        }
        _ => None,
    })
}
