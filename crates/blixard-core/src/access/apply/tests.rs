//! Roles in `apply`, API tokens, and the separation of flakes that belong to different tenants.

mod principal;
mod quota;

use std::assert_matches;
use std::collections::BTreeSet;

use blixard_model::Sha256Hash;

use crate::access::state::{API_TOKEN_REMEMBERED_MS, API_TOKEN_TTL_MAX_MS, API_TOKENS_MAX};
use crate::cluster::state::version::StateMachineVersion;
use crate::deploy::dry_run::{Absence, in_other_tenants, unlisted};
use crate::fixture::{Cluster, SOURCE, definition, deploy, policy, spec, vm};
use crate::model::command::{AccessCommand, Command, Deploy, Outcome, SecretCommand, TakeOver};
use crate::model::rejection::{AccessRejection, Rejection};
use crate::model::{EventKind, NamedFlake, Principal, SourceId};
use crate::time::UnixMillis;

const TEAMS: &str = r#"{
    "tenants": { "shop": {}, "blog": {} },
    "users": { "ci": { "roles": { "shop": "deployer", "blog": "operator" } }, "bob": {} }
}"#;

fn named(user: &str) -> Principal {
    Principal::Named { user: user.parse().unwrap() }
}

/// A cluster with the policy `TEAMS`, and one VM of the default flake in each tenant.
fn teams() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.deploy("shop/old", "a", spec(100));
    cluster.deploy("blog/web", "a", spec(100));
    cluster.ok(policy(TEAMS));
    cluster
}

fn hash(number: usize) -> Sha256Hash {
    Sha256Hash::of(&number.to_be_bytes())
}

fn token(number: usize, user: &str, ttl_ms: u64, note: &str) -> Command {
    let hash = hash(number);
    let user = user.parse().unwrap();
    let note = note.to_owned();
    Command::Access(AccessCommand::CreateToken { hash, user, ttl_ms, note })
}

fn revoke(number: usize) -> Command {
    Command::Access(AccessCommand::RevokeToken { hash: hash(number) })
}

/// Deploys VMs from a flake with the name `infra`, and takes them over.
fn infra(vms: &[&str]) -> Command {
    let vms = vms.iter().map(|name| definition(name, "b", spec(100))).collect();
    let Command::Deploy(deploy) = deploy(vms) else { panic!() };
    let named = Some(NamedFlake { name: "infra".parse().unwrap(), commit: None });
    Command::Deploy(Deploy { named, take_over: TakeOver::Allow, ..deploy })
}

#[track_caller]
fn refused(cluster: &mut Cluster, command: Command) -> AccessRejection {
    let before = cluster.state.clone();
    let Err(Rejection::Access(rejection)) = cluster.apply(command) else {
        panic!("not refused by the policy")
    };
    assert_eq!((&cluster.state.vms, &cluster.state.access), (&before.vms, &before.access));
    rejection
}

#[test]
fn commands_need_version_9() {
    let mut cluster = Cluster::with_hosts(&[]);
    cluster.state.machine_version = StateMachineVersion::V1;
    for command in [policy("{}"), token(1, "admin", 1, ""), revoke(1)] {
        assert_eq!(refused(&mut cluster, command), AccessRejection::Unsupported);
    }
}

#[test]
fn deployment_needs_deployer_in_every_tenant() {
    let mut cluster = teams();
    cluster.by = Some(named("ci"));
    for (other, tenant) in [("blog/web", "blog"), ("blog/new", "blog"), ("undeclared", "default")] {
        let expected = AccessRejection::NotDeployer { by: named("ci"), tenant: tenant.parse().unwrap() };
        assert_eq!(refused(&mut cluster, infra(&["shop/web", other])), expected);
    }
    cluster.ok(infra(&["shop/web"]));
}

#[test]
fn flake_name_is_adopted_only_in_deployed_tenants() {
    let mut cluster = teams();
    cluster.by = Some(named("ci"));
    cluster.ok(infra(&["shop/web"]));
    assert!(cluster.vm("shop/old").named.is_some());
    assert_eq!(cluster.vm("blog/web").named, None);
}

#[test]
fn prune_stays_in_deployed_tenants() {
    let cluster = teams();
    let source = SOURCE.parse::<SourceId>().unwrap();
    let listed = BTreeSet::from([vm("shop/web")]);
    for (user, reported) in [("ci", vec![]), ("admin", vec![vm("blog/web")])] {
        let by = Some(named(user));
        assert_eq!(
            unlisted(&cluster.state, &source, by, &listed, Some(&[])),
            [(vm("shop/old"), Absence::Gone)]
        );
        assert_eq!(in_other_tenants(&cluster.state, &source, by, &listed), reported);
    }
}

#[test]
fn only_admins_change_policy_and_create_tokens() {
    let mut cluster = teams();
    cluster.by = Some(named("ci"));
    for command in [policy("{}"), token(1, "ci", 1, "")] {
        assert_eq!(refused(&mut cluster, command), AccessRejection::NotAdmin { by: named("ci") });
    }
    cluster.by = Some(named("admin"));
    assert_eq!(cluster.ok(policy(TEAMS)), Outcome::Unchanged);
}

#[test]
fn users_revoke_only_their_own_tokens() {
    let mut cluster = teams();
    cluster.ok(token(1, "ci", 9, ""));
    cluster.ok(token(2, "bob", 9, ""));
    cluster.by = Some(named("ci"));
    assert_eq!(refused(&mut cluster, revoke(2)), AccessRejection::NotAdmin { by: named("ci") });
    cluster.ok(revoke(1));
    assert_eq!(refused(&mut cluster, revoke(1)), AccessRejection::UnknownToken);
}

fn renew(number: usize, ttl_ms: u64) -> Command {
    Command::Access(AccessCommand::RenewToken { hash: hash(number), ttl_ms })
}

/// Tokens 1 to 3 of `ci`, `bob` and `eve`, created at 0 and valid until 50.
fn renewable() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[]);
    let users =
        r#"{ "ci": {}, "bob": { "tokenRenewalLimitMs": "1s" }, "eve": { "tokenRenewalLimitMs": 0 } }"#;
    cluster.ok(policy(&format!(r#"{{ "tokenRenewalLimitMs": 100, "users": {users} }}"#)));
    for (number, user) in (1..).zip(["ci", "bob", "eve"]) {
        cluster.ok(token(number, user, 50, ""));
    }
    cluster
}

#[test]
fn renewals_end_at_the_limit_after_creation() {
    let mut cluster = renewable();
    cluster.by = Some(named("ci"));
    for (at, ttl_ms, expires) in [(10, 5, 50), (40, 30, 70), (69, 60, 100), (70, 30, 100)] {
        cluster.at = UnixMillis(at);
        cluster.ok(renew(1, ttl_ms));
        assert_eq!(cluster.state.access.tokens[&hash(1)].expires, UnixMillis(expires), "at {at}");
    }
    assert_matches!(refused(&mut cluster, renew(1, 31)), AccessRejection::RenewalLimit { .. });
}

#[test]
fn own_renewal_limit_replaces_the_clusters() {
    let mut cluster = renewable();
    cluster.ok(renew(2, 5000));
    assert_eq!(cluster.state.access.tokens[&hash(2)].expires, UnixMillis(1000));
    assert_matches!(refused(&mut cluster, renew(3, 60)), AccessRejection::RenewalOff { .. });
    cluster.ok(policy(r#"{ "users": { "ci": {} } }"#));
    assert_matches!(refused(&mut cluster, renew(1, 60)), AccessRejection::RenewalOff { .. });
}

#[test]
fn foreign_or_expired_token_is_not_renewed() {
    let mut cluster = renewable();
    cluster.by = Some(named("ci"));
    assert_eq!(refused(&mut cluster, renew(2, 60)), AccessRejection::NotAdmin { by: named("ci") });
    cluster.at = UnixMillis(50);
    assert_matches!(refused(&mut cluster, renew(1, 10)), AccessRejection::TokenExpired { .. });
}

#[test]
fn removing_user_revokes_tokens() {
    let mut cluster = teams();
    cluster.ok(token(1, "ci", 9, ""));
    cluster.ok(token(2, "admin", 9, ""));
    cluster.ok(policy("{}"));
    cluster.ok(policy(TEAMS));
    assert_eq!(cluster.state.access.tokens.keys().collect::<Vec<_>>(), [&hash(2)]);
}

#[test]
fn invalid_token_is_rejected() {
    let mut cluster = teams();
    cluster.ok(token(1, "ci", API_TOKEN_TTL_MAX_MS, &"n".repeat(200)));
    let ttl_ms = API_TOKEN_TTL_MAX_MS + 1;
    let invalid = [
        (token(1, "bob", 9, ""), AccessRejection::TokenKnown),
        (token(2, "eve", 9, ""), AccessRejection::UnknownUser { user: "eve".parse().unwrap() }),
        (token(2, "ci", 0, ""), AccessRejection::TokenLifetime { ttl_ms: 0 }),
        (token(2, "ci", ttl_ms, ""), AccessRejection::TokenLifetime { ttl_ms }),
        (token(2, "ci", 9, &"n".repeat(201)), AccessRejection::TokenNote),
        (token(2, "ci", 9, "two\nlines"), AccessRejection::TokenNote),
    ];
    for (command, expected) in invalid {
        assert_eq!(refused(&mut cluster, command), expected);
    }
}

#[test]
fn expired_token_is_kept_for_30_days() {
    let mut cluster = teams();
    cluster.ok(token(1, "ci", 10, ""));
    for (number, at, is_kept) in
        [(2, API_TOKEN_REMEMBERED_MS + 9, true), (3, API_TOKEN_REMEMBERED_MS + 10, false)]
    {
        cluster.at = UnixMillis(at);
        cluster.ok(token(number, "ci", 10, ""));
        assert_eq!(cluster.state.access.tokens.contains_key(&hash(1)), is_kept);
    }
}

#[test]
fn expired_tokens_make_room_at_limit() {
    let mut cluster = teams();
    for number in 0..API_TOKENS_MAX {
        cluster.ok(token(number, "ci", 10, ""));
    }
    assert_eq!(refused(&mut cluster, token(API_TOKENS_MAX, "ci", 10, "")), AccessRejection::TooManyTokens);
    cluster.at = UnixMillis(10);
    cluster.ok(token(API_TOKENS_MAX, "ci", 10, ""));
    assert_eq!(cluster.state.access.tokens.len(), 1);
}

#[test]
fn changes_of_secrets_are_events() {
    let mut cluster = Cluster::with_hosts(&[]);
    let id = || "shop/key".parse().unwrap();
    cluster.ok(Command::Secret(SecretCommand::AdoptKey { fingerprint: hash(1) }));
    cluster.ok(Command::Secret(SecretCommand::Set { id: id(), ciphertext: "AAAA".to_owned() }));
    cluster.ok(Command::Secret(SecretCommand::Delete { id: id() }));
    let kinds: Vec<_> = cluster.state.events.iter().map(|event| &event.kind).collect();
    assert!(
        matches!(kinds[..], [.., EventKind::SecretSet { .. }, EventKind::SecretDeleted { .. }]),
        "{kinds:?}"
    );
}
