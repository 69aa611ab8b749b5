//! The cases in which a rename is undone, or meets another change.

use super::*;
use crate::deploy::rollback::{NotRestored, Undone};
use crate::model::RunResult;

#[test]
fn rollbacks_return_through_a_rename() {
    let mut world = World::with(&[("web", "first", site("", DISK))]);
    world.deploy(&[("web", "second", site("", DISK))]);
    world.deploy(&[("shop", "third", site("", &format!("{DISK}{FROM_WEB}")))]);
    let last = [("shop", "fourth", site("", DISK))];
    world.deploy(&last);
    for expected in ["shop:3", "web:2", "web:1"] {
        world.roll_back();
        assert_eq!(world.running(), expected);
        assert!(expected.starts_with(&world.reached("/").unwrap()) && world.resolves("web"));
    }
    assert_eq!(world.state().volumes.keys().collect::<Vec<_>>(), [&vm("web")]);
    world.deploy(&last);
    assert_eq!(world.state().volumes.keys().collect::<Vec<_>>(), [&vm("shop")]);
}

#[test]
fn renamed_group_has_a_canary() {
    let mut world = World::with(&[("web", "first", site("", CANARY))]);
    world.deploy(&[("shop", "second", site("", &format!("{CANARY}{FROM_WEB}")))]);
    assert_eq!(world.running(), "shop-0:2 web-0:1 web-1:1 web-2:1");
    assert_eq!(world.reached("/").unwrap(), "web");
    world.control(Control::Promote).unwrap();
    world.finish();
    assert_eq!(world.running(), "shop-0:2 shop-1:2 shop-2:2");
    assert!(world.resolves("web-2"));
    world.undo(RolloutCommand::RollbackVm { vm: vm("shop"), generation: None });
    assert_eq!(world.running(), "web-0:1 web-1:1 web-2:1");
}

#[test]
fn undone_rename_serves_no_added_domain() {
    let domains =
        |world: &World| world.tracker.map().sites.keys().map(ToString::to_string).collect::<Vec<_>>();
    for keys in ["", DISK, CANARY] {
        let renamed = |runner| {
            [("shop", runner, site(r#", "domains": ["a.test", "b.test"]"#, &format!("{keys}{FROM_WEB}")))]
        };
        let mut world = World::with(&[("web", "first", site("", keys))]);
        world.deploy(&renamed("broken"));
        assert_eq!(domains(&world), ["a.test"], "{keys}");
        world.begin(&renamed("second"));
        assert_eq!(domains(&world), ["a.test", "b.test"], "{keys}");
        world.control(Control::Abort).unwrap();
        world.finish();
        assert_eq!(domains(&world), ["a.test"], "{keys}");
    }
}

#[test]
fn rollback_of_a_rename_warns_of_other_vms_order() {
    let flake = |name, keys| {
        [(name, "first", site("", keys)), ("app", "first", json!({ "update": { "after": [name] } }))]
    };
    let mut world = World::with(&flake("web", ""));
    world.deploy(&flake("shop", FROM_WEB));
    let notes = world.undo(RolloutCommand::RollbackVm { vm: vm("shop"), generation: None });
    assert!(
        notes.contains("default/app: `update.after` names default/shop, which is default/web again"),
        "{notes}"
    );

    let mut world = World::with(&flake("web", ""));
    world.deploy(&flake("shop", FROM_WEB));
    assert_eq!(world.roll_back(), "");
}

#[test]
fn old_name_returns_for_a_client_that_is_rolled_back() {
    let flake = |name, keys, runner| [(name, "first", site("", keys)), ("app", runner, json!({}))];
    let mut world = World::with(&flake("web", "", "first"));
    world.deploy(&flake("shop", FROM_WEB, "second"));
    world.deploy(&flake("shop", "", "second"));
    assert!(!world.resolves("web"));
    world.undo(RolloutCommand::RollbackVm { vm: vm("app"), generation: None });
    assert!(world.resolves("web"));
}

#[test]
fn other_tenants_reference_follows_a_rename_and_never_blocks() {
    let mut keys = sso().2;
    keys["network"]["allowFrom"] = json!(["shop"]);
    let mut world = World::with(&[("sso", "first", keys.clone())]);
    let web = site(&AUTH.replace("sso", "default/sso"), r#""tenant": "shop","#);
    world.deploy_other_flake(&[("web", "first", web)]);
    let plain = keys.clone();
    keys["renamedFrom"] = json!("sso");
    assert!(!world.deploy(&[("login", "first", keys)]).contains("another tenant"));
    assert!(!world.cluster.problems(Kind::Ingress).concat().contains("sign in"));
    assert!(world.deploy(&[("login", "first", plain)]).contains("a VM of another tenant names it"));
    assert!(world.cluster.problems(Kind::Ingress).concat().contains("VM sso of the tenant default"));
}

#[test]
fn leftover_renamed_from_does_not_start_a_vm() {
    let world = World::with(&[("shop", "first", json!({ "autostart": false, "renamedFrom": "web" }))]);
    assert_eq!(world.boots, 0);
}

#[test]
fn flake_finds_its_data_and_its_sign_in_after_a_rollback_across_two_renames() {
    let flake = |name, keys: &str| {
        [
            (name, "first", site(r#", "domains": ["sso.test"]"#, &format!("{DISK}{keys}"))),
            ("web", "first", site(&AUTH.replace("sso", name), "")),
        ]
    };
    let mut world = World::with(&flake("sso", ""));
    world.deploy(&flake("login", r#""renamedFrom": "sso","#));
    let last = flake("id", r#""renamedFrom": "login","#);
    world.deploy(&last);
    world.undo(RolloutCommand::Rollback { to: Some(1) });
    assert_eq!(world.running(), "sso:1 web:1");
    world.deploy(&last);
    assert_eq!(world.state().volumes.keys().collect::<Vec<_>>(), [&vm("id")]);
}

#[test]
fn plan_does_not_warn_about_the_rename_of_another_deployment() {
    let guarded = [sso(), ("web", "first", site(AUTH, CANARY))];
    let mut world = World::with(&guarded);
    world.deploy(&[sso(), ("shop", "second", site("", &format!("{CANARY}{FROM_WEB}")))]);
    assert_eq!(world.plan(&[sso()], false).unwrap().0.rollout.data.notes, []);
    world.control(Control::Abort).unwrap();
    world.finish();
    let (deploy, _) = world.plan(&guarded, false).unwrap();
    assert!(deploy.rollout.data.notes.iter().all(|note| !note.text.contains("guard")));
}

#[test]
fn second_deployment_during_a_rename_replaces_only_the_canary() {
    let renamed = |runner| [("shop", runner, site("", &format!("{CANARY}{DISK}{FROM_WEB}")))];
    for runner in ["third", "broken"] {
        let mut world = World::with(&[("web", "first", site("", &format!("{CANARY}{DISK}")))]);
        world.deploy(&renamed("second"));
        world.deploy(&renamed(runner));
        if runner == "third" {
            assert_eq!(world.running(), "shop-0:3 web-1:1 web-2:1");
            world.control(Control::Abort).unwrap();
            world.finish();
        }
        assert_eq!(world.running(), "web-0:1 web-1:1 web-2:1");
        assert_eq!(world.reached("/").unwrap(), "web");
    }
}

#[test]
fn renamed_task_does_not_run_again() {
    let mut world = World::with(&[("web", "first", json!({ "kind": "task" }))]);
    world.deploy(&[("job", "first", json!({ "kind": "task", "renamedFrom": "web" }))]);
    assert_eq!((world.boots, world.state().vms.len()), (1, 1));
    let results: Vec<_> =
        world.cluster.vm("job").task.runs.iter().map(|run| run.end.clone().unwrap().result).collect();
    assert_eq!(results, [RunResult::Succeeded]);
    assert_eq!(Undone { from: 2, to: None }.not_restored(world.state()), [NotRestored::Task(vm("job"))]);
}

#[test]
fn vm_left_from_a_failed_rename_loses_the_inherited_generations() {
    let web = ("web", "first", site("", ""));
    let mut world = World::with(std::slice::from_ref(&web));
    world.deploy(&[("shop", "broken", site("", FROM_WEB))]);
    let both = [web, ("shop", "other", site(r#", "domains": ["b.test"]"#, ""))];
    assert!(world.changes(&both).iter().all(|key| !key.starts_with("servedBy")));
    world.deploy(&both);
    let rollback = Command::Rollout(RolloutCommand::RollbackVm { vm: vm("shop"), generation: None });
    world.cluster.refuses(rollback, "no earlier generation");
}

#[test]
fn released_guard_returns_across_a_rename_or_a_failure() {
    let later: [&[Written<'_>]; 3] = [
        &[("shop", "third", site("", FROM_WEB))],
        &[("web", "broken", site("", "")), ("web", "third", site("", ""))],
        &[("web", "third", site("", "")), ("shop", "third", site("", FROM_WEB))],
    ];
    for versions in later {
        let mut world = World::with(&[sso(), ("web", "first", site("", ""))]);
        world.deploy(&[sso(), ("web", "second", site(AUTH, ""))]);
        world.roll_back();
        for version in versions {
            world.deploy(&[sso(), version.clone()]);
        }
        assert!(world.reached("/").is_some(), "{versions:?}");
        let notes = world.undo(RolloutCommand::Rollback { to: Some(3) });
        assert_eq!((world.reached("/"), world.running().as_str()), (None, "sso:1 web:1"), "{versions:?}");
        assert!(notes.contains("keeps the guard"), "{notes}");
    }
}

#[test]
fn renamed_group_with_a_published_port_is_rolled_back() {
    let group = |keys: &str| site(r#", "publish": 8080"#, &format!(r#"{keys} "replicas": 2,"#));
    let mut world = World::with(&[("web", "first", group(""))]);
    world.deploy(&[("shop", "second", group(FROM_WEB))]);
    world.roll_back();
    assert_eq!(world.running(), "web-0:1 web-1:1");
}

#[test]
fn repeated_rollback_of_a_rename_restores_the_name() {
    for keys in ["", DISK] {
        let mut world = World::with(&[("web", "first", site("", keys))]);
        world.deploy(&[("shop", "second", site("", &format!("{keys}{FROM_WEB}")))]);
        world.submit(Command::Rollout(RolloutCommand::Rollback { to: None })).unwrap();
        world.control(Control::Abort).unwrap();
        world.finish();
        assert_eq!(world.running(), "shop:2", "{keys}");
        assert_eq!(world.roll_back(), "");
        assert_eq!(world.running().as_str(), "web:1", "{keys}");
        assert_eq!(world.reached("/").unwrap().as_str(), "web", "{keys}");
    }
}

#[test]
fn opposite_of_an_unfinished_rename_keeps_the_vm() {
    for (keys, ticks) in [("", 40), (DISK, 40), ("", 0), (DISK, 0), (DISK, 2)] {
        let back = |runner| [("web", runner, site("", &format!(r#"{keys} "renamedFrom": "shop","#)))];
        let mut world = World::with(&[("web", "first", site("", keys))]);
        world.begin(&[("shop", "broken", site("", &format!("{keys}{FROM_WEB}")))]);
        (0..ticks).for_each(|_| world.tick());
        world.deploy(&back("broken-too"));
        assert_eq!(world.running(), "web:1", "{keys} {ticks}");
        world.deploy(&back("good"));
        assert_eq!(world.running(), "web:3", "{keys} {ticks}");
        assert!(world.state().volumes.keys().all(|id| *id == vm("web")));
    }
}

#[test]
fn outgoing_group_cannot_be_scaled() {
    for keys in [FROM_WEB, ""] {
        let mut world = World::with(&[("web", "first", site("", CANARY))]);
        world.begin(&[("shop", "second", site("", &format!("{CANARY}{keys}")))]);
        let scale = Command::Rollout(RolloutCommand::Scale { group: vm("web"), replicas: 4 });
        world.cluster.refuses(scale, "while deployment 2 updates it");
    }
}
