//! Pruning at the end of a deployment, and renames.

use std::collections::BTreeMap;

use blixard_model::VolumeId;
use serde_json::{Value, json};

use super::*;
use crate::deploy::tests::evaluated_vm;
use crate::deploy::validate::{self, ValidatedVm};
use crate::deploy::{dry_run, losses, notes, references, renames, replicas};
use crate::fixture::closure;
use crate::model::command::{Deploy, RolloutCommand, VmDefinition};
use crate::model::rejection::Rejection;
use crate::model::{Deletion, Feature};
use crate::ports::nix::EvaluatedVm;

/// A VM's name, its runner, and the keys of its spec.
pub(super) type Written<'a> = (&'a str, &'a str, Value);

fn evaluated((name, runner, mut spec): Written<'_>) -> EvaluatedVm {
    spec["schema"] = json!(1);
    if spec["resources"].is_null() {
        spec["resources"] = json!({ "vcpus": 1, "memoryMib": 64 });
    }
    evaluated_vm(name, runner, spec)
}

pub(super) fn is_valid(vms: &[Written<'_>]) -> bool {
    validate::admit(vms.iter().cloned().map(evaluated).collect()).is_ok()
}

impl Cluster {
    /// The command that a builder would propose for a whole flake, and the volumes that it says start empty.
    pub(super) fn plan_flake(
        &self,
        vms: &[Written<'_>],
        prunes: bool,
    ) -> Result<(Deploy, Vec<VolumeId>), Rejection> {
        let units = validate::admit(vms.iter().cloned().map(evaluated).collect()).unwrap();
        let vms = replicas::expand(units.clone());
        let define = |validated: &ValidatedVm| VmDefinition {
            closure: closure(validated.out.as_str().split_once('-').unwrap().1),
            ..definition(&validated.vm.to_string(), "runner", validated.spec.clone())
        };
        let mut command = deploy_of(vms.iter().map(define).collect());
        let rollout = &mut command.rollout;
        let state = &self.state;
        *rollout = replicas::rollout(&units);
        let specs: BTreeMap<_, _> = vms.iter().map(|validated| (&validated.vm, &validated.spec)).collect();
        let surplus = state.surplus(specs.keys().copied(), &rollout.settings);
        let listed = specs.keys().copied().cloned().chain(surplus).collect();
        let absent = dry_run::unlisted(state, &command.source, None, &listed, None)
            .into_iter()
            .map(|(id, _)| id)
            .collect();
        if state.has(Feature::Handovers) {
            let (renames, refused) = renames::plan(state, &vms, rollout, Some(&absent));
            crate::rules::refuse_first(refused)?;
            rollout.data.pruned = renames::surplus(state, &renames, &absent);
            rollout.data.renames = renames;

            if prunes {
                rollout.data.pruned.extend(absent.iter().cloned());
            }
        }
        let then = state.before_checks(&specs, rollout, (&command.source).into())?;
        crate::rules::refuse_first(state.sign_in_refusals(&specs, rollout))?;
        let dangling = references::dangling(&then, &specs, rollout);
        crate::rules::refuse_first(dangling.refusals)?;
        let mut found = notes::of(&then, &vms, &rollout.data, &absent);
        found.notes.extend(losses::warnings(&then, &specs.keys().copied().cloned().collect(), rollout));
        found.notes.extend(dangling.warnings);
        (rollout.data.notes, rollout.data.displaced) = (found.notes, found.displaced);
        Ok((command, found.empty))
    }

    /// Deploys with pruning, and returns the notes.
    #[track_caller]
    pub(super) fn push(&mut self, vms: &[Written<'_>]) -> String {
        self.at.0 += 1000;
        let (command, _) = self.plan_flake(vms, true).unwrap();
        let notes: Vec<_> = command.rollout.data.notes.iter().map(ToString::to_string).collect();
        self.ok(Command::Deploy(command));
        notes.join("\n")
    }

    /// Boots a VM on the first host, and lets its deployment go on.
    #[track_caller]
    pub(super) fn prove(&mut self, name: &str, is_healthy: bool) {
        let broken = HealthStatus::Unhealthy { reason: "broken".into() };
        self.boot(name, 1, if is_healthy { HealthStatus::Healthy } else { broken });
        self.ok(Command::Rollout(RolloutCommand::Advance));
    }

    #[track_caller]
    fn finish_rename(&mut self, name: &str) {
        let open = &self.state.data.operations[&vm(name)];
        assert!(open.is_rename());
        self.ok(report_on(1, open, done()));
    }

    fn is_deleted(&self, name: &str) -> bool {
        self.state.vms.get(&vm(name)).is_none_or(|record| record.deletion == Deletion::Requested)
    }

    fn volume_names(&self) -> Vec<String> {
        let volumes = self.state.volumes.iter();
        volumes
            .flat_map(|(id, volumes)| volumes.keys().map(move |name| format!("{}:{name}", id.name())))
            .collect()
    }
}

/// `db` with these keys, healthy on the first of two hosts.
pub(super) fn running_with(keys: Value) -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1024), (2, 1024)]);
    cluster.push(&[("db", "one", keys)]);
    cluster.prove("db", true);
    cluster
}

pub(super) fn with_volume(name: &str, [old_vm, old_volume]: [Option<&str>; 2]) -> Value {
    json!({ "renamedFrom": old_vm, "volumes": [{ "name": name, "image": format!("{name}.img"), "sizeMib": 8, "renamedFrom": old_volume }] })
}

#[test]
fn only_a_successful_deployment_prunes() {
    let mut cluster = running_with(json!({}));
    cluster.push(&[("jobs", "bad", json!({}))]);
    let mut good = cluster.clone();
    cluster.prove("jobs", false);
    assert_eq!(cluster.state.rollouts.deployments[&2].kept, [vm("db")]);
    cluster.push(&[("jobs", "bad", json!({}))]);
    assert!(!cluster.is_deleted("db") && !good.is_deleted("db"));
    good.prove("jobs", true);
    assert!(good.is_deleted("db"));
    assert_eq!(good.state.rollouts.deployments[&2].removed, [vm("db")]);
}

#[test]
fn domain_port_and_quota_pass_to_a_healthy_successor() {
    let keys = json!({ "identity": {}, "network": {}, "ports": { "http": { "port": 80, "publish": 8080, "domains": ["a.test"] } } });
    for (is_healthy, expected) in [(true, "shop"), (false, "db")] {
        let mut cluster = running_with(keys.clone());
        cluster.ok(policy(
            r#"{"tenants":{"default":{"quota":{"vms":1},"allow":{"domains":["a.test"],"ports":[8080]}}}}"#,
        ));
        let owners = |cluster: &Cluster| {
            cluster.state.ingress.sites().map(|site| site.workload.clone()).collect::<Vec<_>>()
        };
        cluster.push(&[("shop", "two", keys.clone())]);
        assert!(owners(&cluster) == [vm("db")] && cluster.vm("db").should_keep_placement());
        cluster.prove("shop", is_healthy);
        assert_eq!(owners(&cluster), [vm(expected)]);
        cluster.push(&[(expected, "three", keys.clone())]);
    }
}

#[test]
fn vms_with_one_claim_take_turns() {
    let mut cluster = running_with(json!({ "vsockCid": 7 }));
    cluster.push(&[("pg", "bad", json!({ "vsockCid": 7 }))]);
    assert_eq!(cluster.waiting("pg").unwrap(), "waiting for default/db to stop");
    cluster.halt("db");
    cluster.prove("pg", false);
    assert_eq!(cluster.waiting("db").unwrap(), "waiting for default/pg to stop");
    cluster.halt("pg");
    cluster.prove("db", true);
    cluster.ok(desired("pg", Desired::Running));
    assert!(cluster.waiting("pg").unwrap().contains("failed to replace default/db"));
    cluster.push(&[("pg", "fixed", json!({ "vsockCid": 7 }))]);
    cluster.halt("db");
    cluster.prove("pg", true);
    assert!(cluster.is_deleted("db") && cluster.state.rollouts.handovers.is_empty());
}

#[test]
fn pruned_vm_stops_early_only_if_its_capacity_is_needed() {
    let mut cluster = running_with(json!({}));
    cluster.push(&[("pg", "two", json!({}))]);
    assert_eq!(scheduler::room::plan(&cluster.state, cluster.at), None);
    cluster.ok(lost(2));
    cluster.ok(session(1, 1, facts(400)));
    cluster.ok(Command::Rollout(scheduler::room::plan(&cluster.state, cluster.at).unwrap()));
    assert!(!cluster.vm("db").wanted());
    cluster.halt("db");
    cluster.prove("pg", false);
    assert!(cluster.vm("db").wanted() && !cluster.vm("pg").wanted());
}

/// `db` has a snapshot, and is renamed to `pg`, which is about to start.
fn renamed() -> Cluster {
    let mut cluster = running_with(with_volume("data", [None, None]));
    cluster.take_snapshot("a");
    cluster.push(&[("pg", "two", with_volume("state", [Some("db"), Some("data")]))]);
    cluster.halt("db");
    cluster.finish_rename("pg");
    cluster
}

#[test]
fn rename_keeps_data_snapshots_and_key_beyond_its_option() {
    let mut cluster = renamed();
    cluster.prove("pg", true);
    assert!(cluster.is_deleted("db"));
    let notes = cluster.push(&[("pg", "two", with_volume("state", [None, None])), ("db", "new", json!({}))]);
    assert!(notes.starts_with("warning: default/db: this name was renamed to default/pg"), "{notes}");
    assert_eq!(
        [cluster.state.key_name(&vm("pg")), cluster.state.key_name(&vm("db"))],
        [&vm("db"), &vm("pg")]
    );
    let request = OperationRequest::RestoreSnapshot { name: "a".parse().unwrap(), generation: None };
    let restore = cluster.state.plan_operation(&vm("pg"), &request).unwrap();
    assert_eq!(json!(restore.stored_as), json!({ "state": "data" }));
    assert_eq!(restore.identities, cluster.state.identities_of(&vm("pg"), &restore.volumes));
}

#[test]
fn failure_and_reverted_commit_rename_back() {
    for is_healthy in [false, true] {
        let mut cluster = renamed();
        cluster.prove("pg", is_healthy);
        cluster.push(&[("db", "one", with_volume("data", [None, None]))]);
        cluster.halt("pg");
        cluster.finish_rename("db");
        cluster.prove("db", true);
        assert_eq!(cluster.volume_names(), ["db:data"]);
        assert!(cluster.state.data.key_names.is_empty() && cluster.is_deleted("pg"));
    }
}

#[test]
fn volume_is_renamed_back_with_its_generation() {
    let mut cluster = running_with(with_volume("data", [None, None]));
    cluster.push(&[("db", "bad", with_volume("state", [None, Some("data")]))]);
    for (name, is_healthy) in [("db:state", false), ("db:data", true)] {
        cluster.halt("db");
        cluster.finish_rename("db");
        assert_eq!(cluster.volume_names(), [name]);
        cluster.prove("db", is_healthy);
    }
}

#[test]
fn rename_without_its_option_warns_and_stays_a_problem() {
    let mut cluster = running_with(with_volume("data", [None, None]));
    let notes = cluster.push(&[("pg", "two", with_volume("data", [None, None]))]);
    assert!(notes.ends_with(r#"set `renamedFrom = "db"` on the VM"#), "{notes}");
    cluster.prove("pg", true);
    cluster.halt("db");
    assert_eq!(cluster.problems(Kind::Data).len(), 1);
    cluster.ok(crate::fixture::delete_volume("db:data"));
    cluster.ok(crate::fixture::volume_gone(1, "db", "data", 1));
    assert_eq!(cluster.problems(Kind::Data).len(), 0);
}

#[test]
fn rename_is_refused_if_the_old_name_is_not_free() {
    let old = with_volume("data", [None, None]);
    let new = ("pg", "two", with_volume("data", [Some("db"), None]));
    let refusal =
        |cluster: &Cluster, vms: &[Written<'_>]| cluster.plan_flake(vms, true).unwrap_err().to_string();
    let mut cluster = running_with(old.clone());
    assert!(refusal(&cluster, &[new.clone(), ("db", "one", old.clone())]).contains("still declares"));
    let mut foreign = cluster.clone();
    foreign.state.vms.get_mut(&vm("db")).unwrap().source = "path:/other".parse().unwrap();
    assert!(refusal(&foreign, std::slice::from_ref(&new)).contains("another flake"));
    cluster.push(&[("pg", "two", old)]);
    cluster.prove("pg", true);
    assert!(refusal(&cluster, &[new]).contains("both names have data"));
}
