//! `blixard rollback`: its question on a terminal, and rollbacks that do not finish.

use blixard_api::v1::deploy_event::{Accepted, Event};
use blixard_api::v1::{
    DeployedVm, DeploymentRecord, DeploymentStep, RollbackPreview, ShownRollback, Stage, VmChange,
};

use super::daemon::{Daemon, Script};
use super::deploy::{Events, event, finished, stage};
use super::{NOW_MS, Run};
use crate::terminal::Terminal;

fn script(source: &str) -> Script {
    let (source, by, commit) = (source.to_owned(), "bob".to_owned(), "ab".repeat(20));
    let record =
        DeploymentRecord { number: 7, source, by, commit, started_at_ms: NOW_MS, ..Default::default() };
    let step = DeploymentStep {
        vm: "blog/web".into(),
        generation_before: Some(3),
        generation: 2,
        ..Default::default()
    };
    let preview = RollbackPreview {
        deployment: Some(record.clone()),
        undone: vec![7],
        changes: Vec::new(),
        warnings: Vec::new(),
        steps: vec![step],
        shown: Some(ShownRollback { from: 7, newest: 7 }),
        not_restored: vec!["blog/old was deleted".to_owned()],
    };
    let events = vec![finished(true)];
    Script { deployments: vec![record], preview: Some(preview), events, ..Script::default() }
}

/// Types `answer` on a terminal. Also returns whether the daemon was told to roll back.
async fn on_terminal(script: Script, words: &str, answer: &'static str) -> (Run, bool) {
    let daemon = Daemon::start(script);
    let ran = daemon
        .adjusted(words, |environment| {
            (environment.input, environment.input_is_terminal) = (Box::new(answer.as_bytes()), true);
            environment.err_terminal = Some(Terminal::new(|| 80, None, None));
        })
        .await;
    (ran, daemon.calls().contains("rollback to"))
}

#[tokio::test]
async fn another_flake_needs_a_yes_on_a_terminal() {
    for (answer, is_yes) in [("", false), ("\n", false), ("no\n", false), ("y\n", true), ("YES\n", true)] {
        let (ran, rolled_back) = on_terminal(script("path:/blog"), "rollback --own-flake / -q", answer).await;
        assert!(ran.err.contains("deployment 7 of path:/blog") && ran.err.contains("[y/N]"), "{ran}");
        assert_eq!((rolled_back, ran.code), (is_yes, if is_yes { 0 } else { 6 }), "{answer:?}");
    }
    assert!(on_terminal(script("path:/blog"), "rollback --own-flake / --yes", "").await.1);
}

#[tokio::test]
async fn own_flake_is_rolled_back_without_a_question() {
    let tree = tempfile::tempdir().unwrap();
    for flake in ["infra", "blog"] {
        std::fs::create_dir_all(tree.path().join(flake).join("vms")).unwrap();
        std::fs::write(tree.path().join(flake).join("flake.nix"), "").unwrap();
    }
    let tree = tree.path().display();
    for (directory, is_own) in [("infra", true), ("infra/vms", true), ("blog", false), ("", false)] {
        let words = format!("rollback --own-flake {tree}/{directory}");
        let (ran, rolled_back) =
            on_terminal(script(&format!("git+file://{tree}?dir=infra")), &words, "").await;
        assert_eq!(rolled_back, is_own, "{directory}: {ran}");
    }
}

#[tokio::test]
async fn request_names_the_deployments_of_the_preview() {
    let daemon = Daemon::start(script("path:/blog"));
    daemon.blixard("rollback path:/blog").await;
    assert!(daemon.calls().contains("of Some(7), shown 7 to 7"), "{}", daemon.calls());
}

/// A rollback without a preview, whose one replica waits for its turn, followed by `rest`.
fn rollback(rest: Events, hang: bool) -> Daemon {
    let vms =
        vec![DeployedVm { vm: "shop/web-0".to_owned(), generation: 1, change: VmChange::Changed.into() }];
    let accepted = event(Event::Accepted(Accepted { deployment_id: "0f".repeat(16), vms, number: 8 }));
    let first = vec![accepted, stage("shop/web-0", Stage::Waiting, "", "another replica is being updated")];
    Daemon::start(Script { events: [first, rest].concat(), hang, preview: None, ..script("path:/shop") })
}

#[tokio::test]
async fn failed_or_lost_rollback_names_its_record() {
    let failed = vec![stage("shop/web-0", Stage::Failed, "a", ""), finished(false)];
    for (rest, code) in [(failed, 8), (Vec::new(), 3)] {
        let ran = rollback(rest, false).blixard("rollback --own-flake /").await;
        assert!(ran.code == code && ran.err.contains("`blixard deployment show 8`"), "{ran}");
    }
}

#[tokio::test]
async fn unconfirmed_rollback_warns_against_repeating_it() {
    let daemon = Daemon::start(Script { events: Vec::new(), preview: None, ..script("path:/shop") });
    let ran = daemon.blixard("rollback --own-flake /").await;
    assert!(ran.code == 3 && ran.err.contains("before you run it again"), "{ran}");
}

#[tokio::test]
async fn waiting_rollback_times_out() {
    let ran = rollback(Vec::new(), true).blixard("rollback --own-flake / --timeout 1s").await;
    assert!(ran.code == 8 && ran.err.contains("timed out after 1s"), "{ran}");
}

#[tokio::test]
async fn rollback_without_a_preview_prints_its_progress() {
    let ran = rollback(Vec::new(), false).blixard("rollback --to 6").await;
    assert!(ran.err.starts_with("undoing the latest deployment\n"), "{ran}");
    assert!(ran.err.contains("shop/web-0: waiting: another replica is being updated\n"), "{ran}");
}
