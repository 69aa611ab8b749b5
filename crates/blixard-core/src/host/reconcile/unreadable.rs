//! A vm of which a newer server says what this version cannot read. It is left as it is: neither started nor stopped for
//! that, and the servers are told what its host lacks. Its epoch is readable, so what ends one ends it here, too.

use blixard_types::{Epoch, GenerationNumber};

use super::{Action, Ended, Step, StopCause, VmMemory, down, report};
use crate::fencing::assignment::{Assignment, Intent, Unreadable};
use crate::ports::units::ObservedUnit;
use crate::state_machine::state::VmReport;

/// Whether what is done for this epoch goes on, whatever it is.
pub(super) fn leaves_alone(assignment: Option<&Assignment>, epoch: Epoch) -> bool {
    assignment.is_some_and(|one| one.epoch == epoch && matches!(one.intent, Intent::Unreadable(_)))
}

pub(super) fn step(epoch: Epoch, what: &Unreadable, unit: Option<&ObservedUnit>, memory: &VmMemory) -> Step {
    let Some(unit) = unit else { return absent(epoch, what, memory) };
    match unit.generation.filter(|_| unit.epoch == Some(epoch)) {
        Some(_) if unit.is_up() => what.generation.map_or(Step::Wait(None), |generation| {
            let last_error = Some(what.reason.clone());
            report(memory, epoch, VmReport::Preparing { generation, last_error }, None)
        }),
        Some(runs) => down(epoch, runs, unit),
        // It runs at an epoch that is over.
        None => Step::Do(Action::Stop(StopCause::Replaced)),
    }
}

/// Nothing of it runs. Another host may be able to run it, which begins with the end of this epoch.
fn absent(epoch: Epoch, what: &Unreadable, memory: &VmMemory) -> Step {
    let reason = what.reason.clone();
    let ended = match (begun(epoch, memory), what.generation) {
        // It may have written to new disks, which the servers forget of what was hindered.
        (Some(ran), _) => Ended::failed(epoch, ran, reason),
        (None, Some(generation)) => Ended::host_failed(epoch, generation, reason),
        // Servers count what hinders a generation, and pause. Without one they would place it here again at once, for ever.
        (None, None) => return Step::Wait(None),
    };
    Step::Do(Action::Stop(StopCause::Ended(ended)))
}

/// What this daemon has begun to run at this epoch.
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
