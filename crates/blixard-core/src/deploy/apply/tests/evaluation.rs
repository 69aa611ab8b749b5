//! The evaluation cache and the specs that it shares.

use std::assert_matches;

use blixard_model::Sha256Hash;
use blixard_model::settings::{DataSettings, OnFailure, Rollout};

use crate::cluster::state::version::StateMachineVersion;
use crate::fixture::{Cluster, delete, spec, store_path};
use crate::model::command::{CacheEvaluation, Command, Outcome};
use crate::model::{CachedVm, Evaluation, EvaluationKey, StaleEvaluation};
use crate::time::UnixMillis;

fn key(name: &str) -> EvaluationKey {
    EvaluationKey(Sha256Hash::of(name.as_bytes()))
}

/// Caches an evaluation of one VM with this much memory.
fn remember(name: &str, memory_mib: u64) -> Command {
    let vm = CachedVm {
        data: DataSettings::default(),
        guarded_paths: [].into(),
        attribute: "web".to_owned(),
        drv: store_path("web.drv"),
        out: store_path("web"),
        system: "x86_64-linux".to_owned(),
        spec: spec(memory_mib).to_legacy().digest(),
        rollout: Rollout::default(),
    };
    Command::CacheEvaluation(CacheEvaluation {
        key: key(name),
        vms: vec![vm],
        configurations: None,
        name: None,
        on_failure: OnFailure::default(),
    })
}

/// A cluster of the last version that has the cache.
fn with_web() -> Cluster {
    let mut cluster = Cluster::at_version(StateMachineVersion::V12);
    cluster.deploy("web", "a", spec(100));
    cluster
}

fn recalled<'a>(cluster: &'a Cluster, name: &str) -> Option<&'a Evaluation> {
    cluster.state.evaluations.get(key(name))
}

#[test]
fn evaluation_is_cached_once_without_event() {
    let mut cluster = with_web();
    let events = cluster.state.events.clone();
    assert_matches!(cluster.ok(remember("flake", 100)), Outcome::Changed { .. });
    let remembered = recalled(&cluster, "flake").unwrap();
    assert_eq!(remembered.vms[0].attribute, "web");
    let text = spec(100).to_legacy().to_json();
    assert!(remembered.bytes > text.len(), "a shared spec counts, too: {}", remembered.bytes);
    assert_eq!(cluster.ok(remember("flake", 100)), Outcome::Unchanged);
    assert_eq!(cluster.state.events, events);
}

#[test]
fn evaluation_without_configurations_field_is_read() {
    let mut cluster = with_web();
    cluster.ok(remember("flake", 100));
    let mut remembered = recalled(&cluster, "flake").unwrap().clone();
    let json = serde_json::to_value(&remembered).unwrap();
    assert!(json.get("configurations").is_none(), "older logs give the same state: {json}");
    assert_eq!(serde_json::from_value::<Evaluation>(json).unwrap(), remembered);
    for configurations in [vec![], vec!["alpha".to_owned()]] {
        remembered.configurations = Some(configurations);
        let json = serde_json::to_value(&remembered).unwrap();
        assert_eq!(serde_json::from_value::<Evaluation>(json).unwrap(), remembered);
    }
}

#[test]
fn evaluation_with_missing_specs_is_not_cached() {
    let mut cluster = Cluster::at_version(StateMachineVersion::V12);
    assert_eq!(cluster.ok(remember("flake", 100)), Outcome::Unchanged);
    assert_eq!(recalled(&cluster, "flake"), None);
}

#[test]
fn cached_evaluation_keeps_its_spec_alive() {
    let mut cluster = with_web();
    cluster.ok(remember("flake", 100));
    cluster.ok(delete("web"));
    let digest = spec(100).to_legacy().digest();
    assert!(cluster.state.vms.is_empty() && cluster.state.specs.contains_key(&digest));

    cluster.deploy("web", "b", spec(200));
    cluster.ok(remember("flake", 200));
    assert!(!cluster.state.specs.contains_key(&digest), "nothing refers to it any more");
}

#[test]
fn state_without_evaluations_field_is_read() {
    let cluster = with_web();
    let mut json = serde_json::to_value(&cluster.state).unwrap();
    json.as_object_mut().unwrap().remove("evaluations").unwrap();
    let state: crate::model::ClusterState = serde_json::from_value(json).unwrap();
    assert_eq!(state, cluster.state);
}

#[test]
fn rollout_settings_are_cached_from_version_9() {
    let stored = |version| {
        let mut cluster = with_web();
        cluster.state.machine_version = version;
        let Command::CacheEvaluation(mut evaluation) = remember("flake", 100) else { panic!() };
        evaluation.on_failure = OnFailure::RevertAll;
        evaluation.vms[0].rollout.replicas = Some(3);
        cluster.ok(Command::CacheEvaluation(evaluation));
        serde_json::to_string(recalled(&cluster, "flake").unwrap()).unwrap()
    };
    let old = stored(StateMachineVersion::V1);
    let new = stored(StateMachineVersion::V9);
    assert!(!old.contains("onFailure") && !old.contains("rollout"), "{old}");
    assert!(new.contains(r#""onFailure":"revert-all""#) && new.contains(r#""replicas":3"#), "{new}");
}

#[test]
fn stale_result_empties_the_cache_and_is_recorded_until_its_own_report_is_resolved() {
    let report = |at, is_resolved| {
        let stale = StaleEvaluation {
            source: "path:/a".parse().unwrap(),
            name: "web".to_owned(),
            at: UnixMillis(at),
        };
        Command::StaleEvaluation { stale, is_resolved }
    };
    let times =
        |cluster: &Cluster| cluster.state.evaluations.stale().map(|stale| stale.at.0).collect::<Vec<_>>();
    let mut cluster = with_web();
    for command in [remember("flake", 100), report(1, false), report(2, false)] {
        cluster.ok(command);
    }
    assert_eq!(cluster.ok(report(1, true)), Outcome::Unchanged);
    assert_eq!((recalled(&cluster, "flake"), times(&cluster)), (None, vec![2]));
    cluster.ok(report(2, true));
    assert_eq!(times(&cluster), [0_u64; 0]);
}
