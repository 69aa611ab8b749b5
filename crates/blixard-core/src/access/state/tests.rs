//! Parsing of policies, the grants that follow from one, and the description of changes.

use std::collections::BTreeSet;

use blixard_model::NodeId;
use proptest::prelude::*;

use super::*;
use crate::access::changes::policy_warnings;
use crate::fixture::{Cluster, policy, register, share, spec};
use crate::model::command::{AccessCommand, Command};
use crate::model::{Principal, Role};

const TEAMS: &str = r#"{
    "tenants": { "shop": { "quota": { "vms": 2, "memoryMib": "4GiB" }, "allow": { "ports": [80, 443] } }, "blog": {} },
    "users": {
        "alice": { "admin": true, "logins": ["alice", "root@n1", "bob@n3"] },
        "bob": { "roles": { "blog": "viewer", "shop": "operator" } },
        "ci": { "roles": { "shop": "deployer" }, "logins": [], "rateLimit": { "perSecond": 5 } }
    },
    "rateLimit": { "perSecond": 20, "burst": 40 }
}"#;

fn user(name: &str) -> UserName {
    name.parse().unwrap()
}

/// Host 1, and servers 2 and 3.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.ok(register(2, &[Role::Server]));
    cluster.ok(register(3, &[Role::Server]));
    cluster
}

#[test]
fn error_names_key_and_problem() {
    let invalid = [
        "[]",
        r#"{ "user": {} }"#,
        r#"{ "tokenRenewalLimitMs": "6years" }"#,
        r#"{ "tenants": { "Shop": {} } }"#,
        r#"{ "tenants": { "shop": true } }"#,
        r#"{ "tenants": { "shop": { "quota": { "vms": -1 } } } }"#,
        r#"{ "tenants": { "shop": { "quota": { "memoryMib": "much" } } } }"#,
        r#"{ "tenants": { "shop": { "allow": { "ports": [0] } } } }"#,
        r#"{ "tenants": { "shop": { "allow": { "directories": ["/srv/"] } } } }"#,
        r#"{ "tenants": { "shop": { "allow": { "devices": ["01:00.0"] } } } }"#,
        r#"{ "users": { "admin": {} } }"#,
        r#"{ "users": { "ci": { "roles": { "shop": "deployer" } } } }"#,
        r#"{ "users": { "ci": { "roles": { "shop": "admin" } } } }"#,
        r#"{ "users": { "ci": { "logins": ["a@b@c"] } } }"#,
        r#"{ "users": { "ci": { "logins": ["root"] } } }"#,
        r#"{ "users": { "bob": { "logins": ["ci"] }, "ci": {} } }"#,
        r#"{ "rateLimit": { "perSecond": 0 } }"#,
    ];
    let errors = invalid.map(|json| Policy::parse(json).unwrap_err().to_string());
    insta::assert_snapshot!(errors.join("\n"), @r#"
    blixard.cluster: expected an attribute set
    blixard.cluster.user: unknown field `user`, expected one of `tenants`, `users`, `nodes`, `rateLimit`, `tokenRenewalLimitMs`, `backupRepositories`, `backup`, `ingress`, `gitops`, `notifications`
    blixard.cluster.tokenRenewalLimitMs: expected at most 5 years, in milliseconds or as a duration such as "365d", got "6years"
    blixard.cluster.tenants.Shop: the tenant name "Shop" must be lower-case letters, digits and `-`, beginning and ending with a letter or digit
    blixard.cluster.tenants.shop: invalid type: boolean `true`, expected an attribute set
    blixard.cluster.tenants.shop.quota.vms: expected a whole number, 0 or more, got -1
    blixard.cluster.tenants.shop.quota.memoryMib: expected a whole number of MiB, or a size such as "4GiB", got "much"
    blixard.cluster.tenants.shop.allow.ports: expected a port number from 1 to 65535, got 0
    blixard.cluster.tenants.shop.allow.directories: expected an absolute path without `.`, `..` or a trailing slash, got "/srv/"
    blixard.cluster.tenants.shop.allow.devices: expected a PCI address such as 0000:01:00.0, got "01:00.0"
    blixard.cluster.users.admin: the user admin is built in; choose another name
    blixard.cluster.users.ci.roles.shop: tenant shop is not declared; add `tenants.shop = { };`
    blixard.cluster.users.ci.roles.shop: unknown variant `admin`, expected one of `viewer`, `operator`, `deployer`
    blixard.cluster.users.ci.logins: "a@b@c" is not a login: expected NAME or NAME@NODE
    blixard.cluster.users.ci.logins: root on a server is always an admin; for a host, write root@NODE
    blixard.cluster.users.ci.logins: the login ci already belongs to user bob
    blixard.cluster.rateLimit.perSecond: expected a number from 1 to 1000000, got 0
    "#);
}

#[test]
fn oversized_policy_is_rejected() {
    let users: Vec<String> = (0..10_000).map(|number| format!(r#""user{number}": {{}}"#)).collect();
    let error = Policy::parse(&format!(r#"{{ "users": {{ {} }} }}"#, users.join(","))).unwrap_err();
    assert!(error.problem.ends_with("the limit is 524288"), "{error}");
}

#[test]
fn canonical_json_parses_to_same_policy() {
    let teams = Policy::parse(TEAMS).unwrap();
    assert_eq!(teams.tenants[&"shop".parse().unwrap()].quota.memory_mib, Some(4096));
    assert_eq!(Policy::parse(&teams.to_json()), Ok(teams));
}

#[test]
fn policy_limits_local_admins_to_servers() {
    let local = |node, uid| Principal::User { node: NodeId(node), uid };
    let node = |node| Principal::Node { node: NodeId(node) };
    let named = |name| Principal::Named { user: user(name) };
    let callers =
        [local(2, 0), node(2), named("admin"), local(2, 1000), local(1, 0), node(1), named("alice")];
    let admins = |cluster: &Cluster| callers.map(|by| cluster.state.grants(by).admin);
    let mut cluster = cluster();
    assert_eq!(admins(&cluster), [true, true, true, true, true, true, false]);
    assert_eq!(cluster.state.grants(Principal::TokenHolder), Grants::default());
    cluster.ok(policy(TEAMS));
    assert_eq!(admins(&cluster), [true, true, true, false, false, false, true]);
    assert_eq!(cluster.state.grants(named("mallory")), Grants::default());
}

#[test]
fn role_includes_lesser_roles_in_own_tenant() {
    let mut cluster = cluster();
    cluster.ok(policy(TEAMS));
    let bob = cluster.state.grants(Principal::Named { user: user("bob") });
    let roles = [TenantRole::Viewer, TenantRole::Operator, TenantRole::Deployer];
    let held = |tenant: &str| roles.map(|role| bob.has(&tenant.parse().unwrap(), role));
    assert_eq!(
        [held("shop"), held("blog"), held("other")],
        [[true, true, false], [true, false, false], [false; 3]]
    );
    assert_eq!(roles.map(|role| bob.has_anywhere(role)), [true, true, false]);
}

#[test]
fn login_matches_on_servers_or_named_node() {
    let mut cluster = cluster();
    assert_eq!(cluster.state.user_of_login(NodeId(2), "bob"), None);
    cluster.ok(policy(TEAMS));
    let expected = [
        (2, "bob", Some("bob")),
        (3, "bob", Some("alice")),
        (1, "bob", None),
        (1, "root", Some("alice")),
        (2, "root", None),
        (2, "ci", None),
        (2, "root@n1", None),
        (9, "bob", None),
    ];
    for (node, login, name) in expected {
        assert_eq!(cluster.state.user_of_login(NodeId(node), login), name.map(user), "{login} on {node}");
    }
    cluster.ok(policy(r#"{ "users": { "bob": { "logins": ["root@n2"] } } }"#));
    assert_eq!(cluster.state.user_of_login(NodeId(2), "root"), None, "root on a server stays an admin");
}

#[test]
fn own_rate_limit_overrides_policy_default() {
    let mut cluster = cluster();
    let limit = |cluster: &Cluster, name: &str| {
        let limit = cluster.state.rate_limit(Some(user(name)));
        (limit.per_second.get(), limit.burst.get())
    };
    assert_eq!(limit(&cluster, "admin"), (50, 500));
    cluster.ok(policy(TEAMS));
    assert_eq!([limit(&cluster, "bob"), limit(&cluster, "ci")], [(20, 40), (5, 500)]);
}

#[test]
fn changes_list_added_changed_and_removed() {
    let old = Policy::parse(TEAMS).unwrap();
    let new = r#"{
        "tenants": { "shop": { "quota": { "vms": 3, "memoryMib": 4096 }, "allow": { "ports": [80, 443], "lan": true } } },
        "users": { "bob": { "roles": { "shop": "deployer" }, "logins": ["bob"] } }
    }"#;
    assert_eq!(Policy::changes(Some(&old), &old), [""; 0]);
    assert_eq!(Policy::changes(None, &Policy::default()), ["+ policy without tenants or users"]);
    let lines = [Policy::changes(None, &old), Policy::changes(Some(&old), &Policy::parse(new).unwrap())];
    insta::assert_snapshot!(lines.concat().join("\n"), @"
    + tenant blog
    + tenant shop: at most 2 VMs; at most 4 GiB of memory; allows ports 80, 443
    + user alice: admin; logins alice, bob@n3, root@n1
    + user bob: viewer in blog; operator in shop
    + user ci: deployer in shop; without logins; limited to 5 calls per second with a burst of 500
    ~ rate limit: 20 calls per second with a burst of 40 (was 50 calls per second with a burst of 500)
    - tenant blog
    ~ tenant shop: at most 3 VMs; allows the LAN; no longer at most 2 VMs
    - user alice
    ~ user bob: deployer in shop; no longer viewer in blog; no longer operator in shop
    - user ci
    ~ rate limit: 50 calls per second with a burst of 500 (was 20 calls per second with a burst of 40)
    ");
}

#[test]
fn warnings_describe_consequences_of_policy() {
    let mut cluster = cluster();
    let mut sharing = spec(600);
    sharing.shares = vec![share("/srv/media", blixard_model::definition::ShareProtocol::NineP)];
    cluster.deploy("shop/web", "a", sharing);
    cluster.deploy("old", "a", spec(100));
    let strict = r#"{ "tenants": { "shop": { "quota": { "memoryMib": 512 } } }, "users": { "a": { "logins": ["a@n9"] } } }"#;
    let mut warnings = policy_warnings(&cluster.state, &Policy::parse(strict).unwrap());
    cluster.ok(policy(r#"{ "users": { "ci": {} } }"#));
    let hash = Sha256Hash([1; 32]);
    let note = String::new();
    cluster.ok(Command::Access(AccessCommand::CreateToken { hash, user: user("ci"), ttl_ms: 1, note }));
    warnings.extend(policy_warnings(&cluster.state, &Policy::default()));
    insta::assert_snapshot!(warnings.join("\n"), @"
    members of the socket's group, and root on hosts that are not servers, lose access unless a user's `logins` names them; root on a server stays an admin
    tenant default has 1 VM and is not declared: only admins can use it
    tenant shop uses 600 MiB of memory, above its quota of 512 MiB
    VM shop/web keeps the host directory /srv/media, which the policy does not allow
    user a has a login on the unknown node n9
    removing user ci revokes 1 token
    ");
}

#[test]
fn user_name_rejects_other_characters_and_lengths() {
    assert_eq!(UserName::ADMIN, user("admin"));
    for text in ["", "Alice", "a b", "a\0", "é", &"a".repeat(33)] {
        assert!(text.parse::<UserName>().is_err(), "{text:?}");
    }
}

proptest! {
    #[test]
    fn user_names_print_and_sort_like_strings(one in "[a-z0-9._-]{1,32}", other in "[a-z0-9._-]{1,32}") {
        prop_assert_eq!(user(&one).cmp(&user(&other)), one.cmp(&other));
        prop_assert_eq!(user(&one).to_string(), one);
    }
}

/// The reference is generated from `modules/cluster`, and the parser lists a section's keys when it meets an unknown one.
#[test]
fn nix_options_match_the_keys_of_a_policy() {
    let reference = include_str!("../../../../../docs/reference/options-cluster.md");
    let mut sections = BTreeMap::<&str, BTreeSet<&str>>::new();
    for mut option in reference.lines().filter_map(|line| line.strip_circumfix("## `blixard.", "`")) {
        while let Some((section, key)) = option.rsplit_once('.') {
            sections.entry(section).or_default().insert(key);
            option = section;
        }
    }
    assert!(sections.len() > 20, "{sections:?}");
    for (section, options) in sections.iter().filter(|(_, options)| !options.contains("<name>")) {
        let name = if section.contains("certificates") { "example.org" } else { "example" };
        let keys = section.split('.').skip(1).map(|key| if key == "<name>" { name } else { key });
        let mut unknown = serde_json::json!({ "unknown": 0 });
        for key in keys.collect::<Vec<_>>().into_iter().rev() {
            unknown = serde_json::json!({ key: unknown });
        }
        let error = serde_json::from_value::<Policy>(unknown).unwrap_err().to_string();
        let expected: BTreeSet<_> = error.split('`').skip(3).step_by(2).collect();
        assert_eq!(expected, *options, "{section}: {error}");
    }
}
