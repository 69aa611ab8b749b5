//! The history of important events, behind the complete list that watchers follow.

use blixard_model::{Epoch, GenerationNumber, LogPosition, Revision};

use crate::apply::ApplyContext;
use crate::cluster::state::version::StateMachineVersion;
use crate::fixture::{Cluster, vm};
use crate::model::{EVENTS_KEPT, EventKind, HealthStatus, Phase};

fn running(health: HealthStatus) -> EventKind {
    let phase = Phase::Running { generation: GenerationNumber(1), health };
    EventKind::PhaseReached { vm: vm("web"), epoch: Epoch(1), phase }
}

fn record(cluster: &mut Cluster, kind: &EventKind, times: usize) {
    for _ in 0..times {
        cluster.index += 1;
        let revision = LogPosition { term: 1, index: cluster.index }.revision();
        cluster.state.note(ApplyContext { revision, term: 1, at: cluster.at, by: None }, kind.clone());
    }
}

#[test]
fn routine_events_displace_no_failure_from_version_10() {
    for (version, kept) in [(StateMachineVersion::V9, 0), (StateMachineVersion::V10, 1)] {
        let mut cluster = Cluster::with_hosts(&[]);
        cluster.state.machine_version = version;
        let failure = running(HealthStatus::Unhealthy { reason: "timeout".into() });
        record(&mut cluster, &failure, 1);
        record(&mut cluster, &running(HealthStatus::Healthy), 3 * EVENTS_KEPT);
        let state = &cluster.state;
        assert_eq!(state.history().filter(|event| event.kind == failure).count(), kept);
        assert_eq!(state.history().count(), EVENTS_KEPT + kept);
        assert_eq!(serde_json::to_string(state).unwrap().contains("olderEvents"), kept > 0);
        // Planners and watchers still get every event, or learn that they have missed some.
        assert_eq!(state.events_after(state.events_forgotten).unwrap().count(), EVENTS_KEPT);
        assert!(state.events_after(Revision(state.events_forgotten.0 - 1)).is_err());
    }
}

#[test]
fn history_is_bounded_and_ordered() {
    let mut cluster = Cluster::with_hosts(&[]);
    record(&mut cluster, &EventKind::PolicyApplied, 3 * EVENTS_KEPT);
    assert_eq!(cluster.state.history().count(), 2 * EVENTS_KEPT);
    assert!(cluster.state.history().is_sorted_by_key(|event| event.revision));
}
