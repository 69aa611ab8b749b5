//! One case for each behaviour that the random sequences do not judge.

mod renames;

use blixard_model::GenerationNumber;
use serde_json::{Value, json};

use super::*;
use crate::deploy::{references, remainder};
use crate::fixture::{desired, register, vm};
use crate::model::command::TakeOver;
use crate::model::{DeploymentResult, Desired, HealthHistory, Role};
use crate::network::names::Resolved;
use crate::problems::Kind;

impl World {
    /// `BLIXARD_MODEL_VERSION=11` shows how release 0.3.0 fails these tests.
    fn with(flake: &[Written<'_>]) -> Self {
        let mut world =
            Self::new(std::env::var("BLIXARD_MODEL_VERSION").map_or(12, |version| version.parse().unwrap()));
        world.deploy(flake);
        world
    }

    /// Returns the notes.
    #[track_caller]
    pub(super) fn begin(&mut self, flake: &[Written<'_>]) -> String {
        let (deploy, _) = self.plan(flake, true).unwrap();
        let notes = deploy.rollout.data.notes.iter().map(ToString::to_string).collect();
        self.submit(Command::Deploy(deploy)).unwrap();
        notes
    }

    #[track_caller]
    pub(super) fn deploy(&mut self, flake: &[Written<'_>]) -> String {
        let notes = self.begin(flake);
        self.finish();
        notes
    }

    fn deploy_other_flake(&mut self, flake: &[Written<'_>]) {
        // The fixture plans for the usual flake, whose renames must not count.
        let mut elsewhere = self.cluster.clone();
        elsewhere.state.data.lineages.clear();
        let (deploy, _) = elsewhere.plan_flake(flake, false).unwrap();
        self.oracle.remember(deploy.deployment, flake);

        self.submit(Command::Deploy(Deploy { source: "path:/other".parse().unwrap(), ..deploy })).unwrap();
        self.finish();
    }

    pub(super) fn changes(&mut self, flake: &[Written<'_>]) -> Vec<String> {
        let (_, previews) = self.plan(flake, true).unwrap();
        previews.into_iter().flat_map(|entry| entry.spec_changes).map(|change| change.key).collect()
    }

    #[track_caller]
    pub(super) fn roll_back(&mut self) -> String {
        self.undo(RolloutCommand::Rollback { to: None })
    }

    /// Returns what the rollback has kept.
    #[track_caller]
    fn undo(&mut self, command: RolloutCommand) -> String {
        self.submit(Command::Rollout(command)).unwrap();
        self.finish();
        let (number, record) = self.latest();
        remainder::notes(self.state(), number, record).iter().map(ToString::to_string).collect()
    }

    /// The VM that gets an anonymous request for a path of `a.test`.
    fn reached(&self, path: &str) -> Option<String> {
        let client = "192.0.2.1".parse().unwrap();
        let route = oracle::admitting_route(self.tracker.map(), &"a.test".parse().unwrap(), client, path);
        Some(route?.workload.name().to_string())
    }

    fn running(&self) -> String {
        let healthy = self.state().vms.iter().filter(|(_, vm)| self.state().runs_healthy(vm));
        healthy.map(|(id, vm)| format!("{}:{}", id.name(), vm.target)).collect::<Vec<_>>().join(" ")
    }

    fn resolves(&self, name: &str) -> bool {
        matches!(self.tracker.map().resolve(&vm("client"), &[name]), Resolved::Addresses(_))
    }
}

/// A VM on `a.test` with further keys for its port, and for itself.
fn site(port: &str, keys: &str) -> Value {
    let text = format!(
        r#"{{ {keys} "identity": {{}}, "network": {{}}, "ports": {{ "http": {{ "port": 80, "domains": ["a.test"] {port} }} }} }}"#
    );
    serde_json::from_str(&text).unwrap()
}

const AUTH: &str = r#", "auth": { "vm": "sso", "path": "/" }"#;
const CANARY: &str = r#""replicas": 3, "update": { "canary": 1, "promote": "manual" },"#;
const DISK: &str = r#""volumes": [{ "name": "data", "image": "data.img", "sizeMib": 8 }],"#;
const FROM_WEB: &str = r#""renamedFrom": "web","#;

fn sso() -> Written<'static> {
    ("sso", "first", site(r#", "domains": ["sso.test"]"#, ""))
}

#[test]
fn change_of_settings_needs_no_restart_and_no_promotion() {
    let mut world = World::with(&[sso(), ("web", "first", site(AUTH, CANARY))]);
    let notes = world.deploy(&[sso(), ("web", "first", site("", CANARY))]);
    assert_eq!(notes, "warning: default/web: port http loses its guard `auth` (VM sso)");
    assert_eq!(world.reached("/").unwrap(), "web");
    assert_eq!(world.roll_back(), "");
    assert_eq!((world.reached("/"), world.boots), (None, 4));
}

#[test]
fn change_of_settings_never_runs_a_task_again() {
    for ticks in 0..6 {
        let mut world = World::with(&[sso()]);
        world.begin(&[sso(), ("job", "first", json!({ "kind": "task" }))]);
        (0..ticks).for_each(|_| world.tick());
        world.deploy(&[sso(), ("job", "first", json!({ "kind": "task", "update": { "after": ["sso"] } }))]);
        assert!(world.cluster.vm("job").is_done(), "{ticks}");
        assert_eq!((world.cluster.vm("job").target.0, world.boots), (2, 2), "{ticks}");
    }
}

#[test]
fn returning_guard_precedes_its_generation() {
    let mut world = World::with(&[sso(), ("web", "first", site(AUTH, ""))]);
    world.deploy(&[sso(), ("web", "second", site("", ""))]);
    world.submit(Command::Rollout(RolloutCommand::Rollback { to: None })).unwrap();
    assert_eq!((world.reached("/"), world.running().as_str()), (None, "sso:1 web:2"));
    world.finish();
    assert_eq!(world.running(), "sso:1 web:1");
}

#[test]
fn wait_for_a_guard_restarts_after_an_outage() {
    let new_leader: fn(&mut World) = |world| world.cluster.elections += 1;
    let new_daemon: fn(&mut World) = |world| {
        let facts = world.state().nodes[&NodeId(1)].session.clone().unwrap().facts;
        world.cluster.ok(session(1, 2, facts));
    };
    for end_outage in [new_leader, new_daemon] {
        let mut world = World::with(&[sso(), ("web", "first", site("", ""))]);
        world.begin(&[sso(), ("web", "second", site(AUTH, ""))]);
        world.cluster.at.0 += 60_000;
        end_outage(&mut world);
        for (elapsed_ms, generation) in [(0, 1), (12_000, 1), (500, 2)] {
            world.cluster.at.0 += elapsed_ms;
            world.cluster.ok(Command::Rollout(RolloutCommand::Advance));
            assert_eq!(world.cluster.vm("web").target.0, generation);
        }
    }
}

#[test]
fn kept_guard_closes_its_published_port_until_the_next_deployment() {
    let open = [sso(), ("web", "first", site(r#", "publish": 8080"#, ""))];
    let mut world = World::with(&open);
    world.deploy(&[sso(), ("web", "second", site(AUTH, ""))]);
    assert!(world.roll_back().contains("keeps the guard `auth` (VM sso) on a.test, and stays unpublished"));
    assert!(world.reached("/").is_none() && world.tracker.map().published_ports().is_empty());
    world.cluster.ok(desired("sso", Desired::Stopped));
    assert!(world.cluster.problems(Kind::Ingress).concat().contains("deploy the flake without `auth`"));
    assert_eq!(world.changes(&open), ["kept.ports.http.auth"]);
    world.deploy(&open);
    assert!(world.reached("/").is_some() && !world.tracker.map().published_ports().is_empty());
    world.roll_back();
    assert_eq!(world.reached("/"), None);
}

#[test]
fn rollback_keeps_backups_and_says_so() {
    let mut world = World::with(&[("web", "first", site("", DISK))]);
    world.deploy(&[("web", "second", site("", &format!(r#"{DISK} "backup": {{ "to": "a" }},"#)))]);
    assert!(world.roll_back().contains("it keeps its backups to a"));
    assert!(world.deploy(&[("web", "first", site("", DISK))]).contains("no longer backed up"));
    assert!(world.state().data.protected.is_empty());
    assert!(world.roll_back().contains("it keeps its backups to a"));
}

#[test]
fn new_path_waits_for_a_healthy_vm() {
    let flake =
        |runner| [("web", "first", site("", "")), ("api", runner, site(r#", "paths": ["/api"]"#, ""))];
    let mut world = World::with(&flake("broken"));
    assert_eq!(world.reached("/api").unwrap(), "web");
    world.deploy(&flake("good"));
    assert_eq!(world.reached("/api").unwrap(), "api");
}

#[test]
fn canary_leaves_other_replicas_their_protocol() {
    let mut world = World::with(&[("web", "first", site("", CANARY))]);
    world.deploy(&[("web", "second", site(r#", "speaks": "https""#, CANARY))]);
    let overrides: Vec<_> =
        world.tracker.map().vms.values().map(|entry| json!(entry.details.speaks)).collect();
    assert_eq!(json!(overrides), json!([{}, { "http": "http" }, { "http": "http" }]));
}

#[test]
fn rollback_takes_no_domain_and_no_name_from_another_flake() {
    let mut world = World::with(&[("web", "first", site("", ""))]);
    world.deploy(&[("shop", "second", site(r#", "domains": ["b.test"]"#, FROM_WEB))]);
    world.deploy_other_flake(&[("web", "other", site("", ""))]);
    let notes = world.undo(RolloutCommand::Rollback { to: Some(1) });
    assert!(
        notes.contains("does not serve a.test, which VM default/web holds")
            && notes.contains("it keeps its name"),
        "{notes}"
    );
    assert_eq!((world.running().as_str(), world.reached("/").unwrap().as_str()), ("shop:1 web:1", "web"));
}

#[test]
fn dangling_references_are_refused() {
    for (keys, key) in
        [(site(AUTH, ""), "auth.vm"), (json!({ "update": { "after": ["sso"] } }), "update.after")]
    {
        let user = ("web", "first", keys);
        let mut world = World::with(&[sso(), user.clone()]);
        let renamed = ("login", "first", site(r#", "domains": ["sso.test"]"#, r#""renamedFrom": "sso","#));
        for flake in [vec![user.clone()], vec![user, renamed]] {
            assert!(world.plan(&flake, true).unwrap_err().to_string().contains(key));
        }
        assert!(references::to_workload(world.state(), &vm("sso")).first().unwrap().contains(key));
    }
}

#[test]
fn stored_generations_inherit_the_settings_in_force() {
    let mut world = World::new(11);
    let guarded = [sso(), ("web", "second", site(AUTH, ""))];
    let open = [sso(), ("web", "third", site("", ""))];
    world.deploy(&[sso(), ("web", "first", site("", ""))]);
    world.deploy(&guarded);
    world.cluster.ok(register(2, &[Role::Server]));
    world.cluster.ok(Command::AnnounceVersion { node: NodeId(2), newest: StateMachineVersion(12) });
    assert_eq!(world.changes(&guarded), [""; 0]);
    world.deploy(&open);
    assert_eq!(world.undo(RolloutCommand::Rollback { to: Some(1) }), "");
    assert_eq!((world.reached("/"), world.running().as_str()), (None, "sso:1 web:1"));
}

#[test]
fn unchanged_deployment_ends_the_problem_of_a_reverted_one() {
    let mut world = World::with(&[("web", "first", json!({}))]);
    world.deploy(&[("web", "broken", json!({}))]);
    let (fix, _) = world.plan(&[("web", "first", json!({}))], false).unwrap();
    world.cluster.clears(Kind::Deployment, "was reverted", Command::Deploy(fix));
}

#[test]
fn guarded_path_that_guards_nothing_is_refused() {
    for port in [
        r#", "allowClientsOn": ["/a"]"#,
        r#", "paths": ["/b"], "allowClients": ["10.0.0.0/8"], "allowClientsOn": ["/a"]"#,
        r#", "auth": { "vm": "sso", "path": "/", "only": ["/a/b"], "except": ["/a"] }"#,
    ] {
        assert!(oracle::parse(&site(port, "")).is_none(), "{port}");
    }
}

#[test]
fn group_without_replicas_keeps_its_way_back() {
    let group = |runner| [("web", runner, site("", r#""replicas": 2,"#))];
    for runner in ["broken", "third"] {
        let mut world = World::with(&group("first"));
        world.deploy(&group("second"));
        world.roll_back();
        world.submit(Command::Rollout(RolloutCommand::Scale { group: vm("web"), replicas: 0 })).unwrap();
        world.finish();
        world.deploy(&group(runner));
        if runner == "third" {
            world.roll_back();
        }
        assert!(world.running().starts_with("web-0:1"), "{runner}: {}", world.running());
    }
}

#[test]
fn rollback_names_a_guard_that_passes_to_another_vm() {
    let elsewhere = r#", "domains": ["b.test"]"#;
    let guarded_elsewhere = format!("{AUTH}{elsewhere}");
    let mut world = World::with(&[
        sso(),
        ("wiki", "first", site(&guarded_elsewhere, "")),
        ("web", "first", site("", "")),
    ]);
    world.deploy(&[sso(), ("wiki", "first", site(AUTH, "")), ("web", "broken", site(elsewhere, ""))]);
    let notes = world.roll_back();
    assert_eq!(world.reached("/"), None);
    assert!(notes.contains("default/web: port http keeps the guard `auth` (VM sso) on a.test"), "{notes}");
}

#[test]
fn rollback_warns_of_a_weaker_earlier_guard() {
    let mut world = World::with(&[sso(), ("web", "first", site(r#", "allowClients": ["10.0.0.0/8"]"#, ""))]);
    world.deploy(&[sso(), ("web", "first", site(AUTH, ""))]);
    assert!(world.roll_back().contains("its earlier guard replaces `auth`"));
}

#[test]
fn deletion_warns_of_the_guarded_path_that_it_opens() {
    let admin = site(&format!(r#"{AUTH}, "paths": ["/admin"]"#), "");
    let world = World::with(&[sso(), ("web", "first", site("", "")), ("admin", "first", admin)]);
    let warnings = references::to_workload(world.state(), &vm("admin"));
    let warning = warnings.first().unwrap();
    assert!(warning.starts_with("default/web then serves a.test/admin without the guard `auth`"));
    assert!(references::to_workload(world.state(), &vm("web")).is_empty());
}

#[test]
fn take_over_is_a_deployment_that_restarts_nothing() {
    let flake = [("web", "first", json!({}))];
    let mut world = World::with(&flake);
    let (deploy, _) = world.plan(&flake, false).unwrap();
    let source = "path:/other".parse().unwrap();
    world.submit(Command::Deploy(Deploy { source, take_over: TakeOver::Allow, ..deploy })).unwrap();
    world.finish();
    let (number, record) = world.latest();
    assert_eq!((number, record.end.unwrap().result), (2, DeploymentResult::Succeeded));
    assert_eq!(world.boots, 1);
}

#[test]
fn failure_after_a_rollback_leaves_healthy_generations_proven() {
    let version = |runner| [("web", runner, json!({ "replicas": 2 }))];
    let mut world = World::with(&version("first"));
    world.deploy(&version("second"));
    world.roll_back();
    world.deploy(&version("broken"));
    let generations = &world.state().vms[&vm("web-0")].generations;
    assert_eq!(generations[&GenerationNumber(2)].health_history, HealthHistory::EverHealthy);
}
