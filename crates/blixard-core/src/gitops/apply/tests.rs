//! Polls, attempts and pauses of a repository, and its policy.

use std::assert_matches;

use blixard_model::{NodeId, Revision};
use serde_json::json;

use crate::access::state::Policy;
use crate::apply::tests::deploy_of;
use crate::fixture::{Cluster, definition, place, policy, report, running, spec, starting, vm};
use crate::gitops::state::{AttemptFailure, AttemptStage, CommitId, Tracker};
use crate::model::command::{
    AutomationCommand, Command, GitopsControl, GitopsReport, GitopsRound, RolloutCommand,
};
use crate::model::rejection::{GitopsRejection, Rejection};
use crate::model::{HealthStatus, Principal};

const SYNC: GitopsControl = GitopsControl::Sync { force: false, take_over: false, start_empty: false };

fn declared(keys: &serde_json::Value) -> String {
    let mut repository = json!({ "url": "https://example.org/infra", "user": "ci" });
    repository.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    let users =
        json!({ "ci": { "roles": { "shop": "deployer" } }, "eve": { "roles": { "blog": "deployer" } } });
    json!({ "tenants": { "shop": {}, "blog": {} }, "users": users, "gitops": { "infra": repository } })
        .to_string()
}

fn cluster() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.ok(policy(&declared(&json!({}))));
    cluster
}

fn tracker(cluster: &Cluster) -> &Tracker {
    cluster.state.gitops.values().next().unwrap()
}

fn round(cluster: &Cluster) -> GitopsRound {
    GitopsRound { name: "infra".parse().unwrap(), round: tracker(cluster).round }
}

fn commit(digit: &str) -> CommitId {
    digit.repeat(40).try_into().unwrap()
}

fn control(control: GitopsControl) -> Command {
    Command::Automation(AutomationCommand::Control { name: "infra".parse().unwrap(), control })
}

fn poll(cluster: &Cluster, report: GitopsReport) -> Command {
    Command::Automation(AutomationCommand::Report { round: round(cluster), report })
}

fn accept(cluster: &Cluster, digit: &str) -> Command {
    let serves = tracker(cluster).requests.last;
    let commit = commit(digit);
    let accepted =
        GitopsReport::Accepted { serves, commit, subject: String::new(), builder: NodeId(1), warning: None };
    poll(cluster, accepted)
}

/// The deployment of the attempt in progress.
fn built(cluster: &Cluster, runner: &str) -> Command {
    let mut deploy = deploy_of(vec![definition("shop/web", runner, spec(100))]);
    deploy.source = tracker(cluster).policy.location().unwrap();
    deploy.rollout.gitops = Some(round(cluster));
    Command::Deploy(deploy)
}

fn roll_out(cluster: &mut Cluster, generation: u64) {
    cluster.ok(accept(cluster, &generation.to_string()));
    cluster.ok(built(cluster, &format!("web-{generation}")));
    assert!(tracker(cluster).is_deploying());
    if generation == 1 {
        cluster.ok(place("shop/web", 1, 1));
    }
    cluster.ok(report(1, "shop/web", 1, starting(generation)));
    cluster.ok(report(1, "shop/web", 1, running(generation, HealthStatus::Healthy)));
    cluster.ok(Command::Rollout(RolloutCommand::Advance));
    assert_matches!(tracker(cluster).stage(), Some(AttemptStage::Ended { failure: None, .. }));
}

fn outdated() -> Rejection {
    GitopsRejection::Outdated { name: "infra".parse().unwrap() }.into()
}

#[test]
fn build_cannot_overwrite_a_rollback() {
    let mut cluster = cluster();
    roll_out(&mut cluster, 1);
    roll_out(&mut cluster, 2);
    cluster.ok(accept(&cluster, "3"));
    let late = built(&cluster, "web-3");
    cluster.ok(Command::Rollout(RolloutCommand::RollbackVm { vm: vm("shop/web"), generation: None }));
    assert_eq!(tracker(&cluster).pause.unwrap().rollback, Some(3));
    assert_eq!(cluster.apply(late.clone()), Err(outdated()));
    assert!(cluster.apply(control(SYNC)).is_err());
    cluster.ok(control(GitopsControl::Resume));
    assert_eq!(cluster.apply(late), Err(outdated()));
    assert!(tracker(&cluster).known_commits().is_empty(), "the cancelled commit is built again");
}

#[test]
fn only_the_latest_try_deploys_and_only_one_commit_at_a_time() {
    let mut cluster = cluster();
    cluster.ok(accept(&cluster, "1"));
    let of_dead_builder = built(&cluster, "web-1");
    cluster.ok(accept(&cluster, "1"));
    assert_eq!(cluster.apply(of_dead_builder), Err(outdated()));
    cluster.ok(built(&cluster, "web-1"));
    assert_eq!(cluster.apply(built(&cluster, "web-1")), Err(outdated()));
    assert_eq!(cluster.apply(accept(&cluster, "2")), Err(outdated()));
}

#[test]
fn failed_build_is_tried_three_times_and_again_on_request() {
    let mut cluster = cluster();
    let failure = AttemptFailure { reason: String::new(), hint: String::new(), build: None, may_retry: true };
    let fail = |cluster: &mut Cluster| {
        cluster.ok(accept(cluster, "1"));
        cluster.ok(poll(cluster, GitopsReport::Failed(failure.clone())));
        tracker(cluster).settled_commit().is_some()
    };
    assert_eq!([(); 3].map(|()| fail(&mut cluster)), [false, false, true]);
    cluster.ok(control(SYNC));
    assert_eq!(tracker(&cluster).settled_commit(), None);
}

#[test]
fn only_a_forced_request_repeats_a_rollout_or_skips_the_ancestor() {
    let mut cluster = cluster();
    roll_out(&mut cluster, 1);
    let plan =
        |cluster: &Cluster| (tracker(cluster).known_commits(), tracker(cluster).required_ancestor().cloned());
    cluster.ok(control(SYNC));
    assert_eq!(plan(&cluster), (vec![commit("1")], Some(commit("1"))));
    cluster.ok(control(GitopsControl::Sync { force: true, take_over: false, start_empty: false }));
    assert_eq!(plan(&cluster), (vec![], None));
    let forced = accept(&cluster, "1");
    cluster.ok(control(SYNC));
    cluster.ok(forced);
    cluster.ok(built(&cluster, "web-1"));
    assert!(tracker(&cluster).requests.is_pending());
    assert_eq!(plan(&cluster).0, [commit("1")], "the later request was not forced");
}

#[test]
fn deployer_of_another_tenant_cannot_control_the_repository() {
    let mut cluster = cluster();
    for (user, is_allowed) in [("eve", false), ("unknown", false), ("ci", true), ("admin", true)] {
        cluster.by = Some(Principal::Named { user: user.parse().unwrap() });
        assert_eq!(cluster.apply(control(SYNC)).is_ok(), is_allowed, "{user}");
    }
}

#[test]
fn new_branch_starts_a_new_history() {
    let mut cluster = cluster();
    roll_out(&mut cluster, 1);
    let before: Revision = tracker(&cluster).round;
    cluster.ok(policy(&declared(&json!({ "prune": true }))));
    assert!(tracker(&cluster).round > before && tracker(&cluster).required_ancestor().is_some());
    cluster.ok(policy(&declared(&json!({ "branch": "next" }))));
    assert_eq!(tracker(&cluster).attempt, None);
}

#[test]
fn repositories_alone_leave_access_control_off() {
    let mut cluster = Cluster::with_hosts(&[]);
    cluster.ok(policy(r#"{"gitops": {"a": {"url": "https://a.test/a", "user": "admin"}}}"#));
    cluster.ok(policy(r#"{"notifications": {"a": {"urlSecret": "url"}}}"#));
    cluster.ok(policy("{}"));
    assert!(cluster.state.access.policy.is_none() && cluster.state.receivers.is_empty());
}

#[test]
fn policy_refuses_what_git_could_misread_and_quotes_no_password() {
    let ssh = |url: &str| json!({ "url": url, "credentialSecret": "key", "knownHosts": ["a.test ssh-ed25519 AAAAC3"] });
    for url in ["git@a.test:owner/infra.git", "ssh://git@[::1]:2222/~me/infra"] {
        assert!(Policy::parse(&declared(&ssh(url))).is_ok(), "{url}");
    }
    let urls = [
        "https://me:hunter2@a.test/x",
        "https://glpat-hunter2@a.test/x",
        "ssh://me:hunter2@a.test/x",
        "ext::sh -c id",
    ];
    let urls = urls.into_iter().chain([
        "ssh://-oProxyCommand=id/x",
        "file:///etc",
        "/etc",
        "http://a.test/x",
        "me@a.test:-x",
    ]);
    let others = [
        (json!({ "branch": "--upload-pack=id" }), "branch"),
        (json!({ "branch": "a:b" }), "branch"),
        (json!({ "directory": "../x" }), "directory"),
        (json!({ "url": format!("https://{}@a.test/x", "hunter2".repeat(6)) }), "url"),
        (json!({ "user": "mallory" }), "user"),
        (json!({ "signers": ["ssh-ed25519 AAAA\n* ssh-ed25519 AAAB"] }), "signers"),
        (json!({ "signers": ["@revoked * ssh-ed25519 AAAA"] }), "signers"),
        (json!({ "url": "git@a.test:x", "credentialSecret": "key" }), "knownHosts"),
        (json!({ "intervalMs": 0 }), "intervalMs"),
        (json!({ "maxSizeMib": "1TiB" }), "maxSizeMib"),
    ];
    for (keys, key) in urls.map(|url| (ssh(url), "url")).chain(others) {
        let error = Policy::parse(&declared(&keys)).unwrap_err();
        assert_eq!(error.key, format!("blixard.cluster.gitops.infra.{key}"), "{keys}");
        assert!(!error.problem.contains("hunter2"));
    }
}

#[test]
fn usual_spellings_name_the_same_flake() {
    let location = |url: &str, directory: &str| {
        let mut policy = Policy::parse(&declared(&json!({ "url": url, "directory": directory }))).unwrap();
        policy.gitops.pop_first().unwrap().1.location().unwrap()
    };
    for url in ["https://me@a.test/x", "git+https://a.test/x/"] {
        for (written, meant) in [(".", ""), ("./", ""), ("./nix/prod/", "nix/prod"), ("./.nix", ".nix")] {
            assert_eq!(location(url, written), location("https://a.test/x", meant));
        }
    }
}

#[test]
fn credential_is_lent_only_on_request_and_to_its_own_server() {
    let mut cluster = cluster();
    assert!(!tracker(&cluster).policy.lends_credential_to("https://example.org/private"));
    let lending = policy(&declared(&json!({ "credentialForInputs": true })));
    cluster.ok(lending);
    assert!(tracker(&cluster).policy.lends_credential_to("https://example.org/private"));
    for url in ["https://example.org@a.test/x", "https://example.org:8/x", "ssh://example.org/x", "file:///x"]
    {
        assert!(!tracker(&cluster).policy.lends_credential_to(url), "{url}");
    }
}
