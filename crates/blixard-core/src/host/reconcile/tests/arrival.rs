//! The target of a live move.

use blixard_model::lease_watchdog::ENV_RESERVED;

use super::*;

fn receive() -> Assignment {
    Assignment { epoch: Epoch(2), intent: Intent::Receive(Box::new(run_intent(1, spec(100)))) }
}

fn reserved() -> ObservedUnit {
    ObservedUnit { environment: [(ENV_RESERVED.to_owned(), "/mark".to_owned())].into(), ..active(2, 1) }
}

#[test]
fn reserved_epoch_is_activated_only_by_its_assignment() {
    check(Some(receive()), None, nothing(), "receive 1 at 2");
    check(Some(receive()), Some(reserved()), started(2, 1), "report at 2: starting 1");
    check(None, Some(reserved()), started(2, 1), "stop the orphan");
    for memory in [started(2, 1), nothing()] {
        check(Some(run(2, 1)), Some(reserved()), memory, "activate 2");
    }
    check(Some(run(3, 1)), Some(reserved()), started(2, 1), "stop what is replaced");
}

#[test]
fn hypervisor_that_has_lost_what_it_received_ends_the_move() {
    for unit in [None, Some(ObservedUnit { restarts: 1, ..reserved() })] {
        check(Some(receive()), unit, started(2, 1), "make sure that 1 at 2 has ended: it has exited");
    }
}
