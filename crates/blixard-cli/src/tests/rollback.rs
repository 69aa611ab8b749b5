//! The preview of `blixard rollback`, and its question.

use blixard_api::v1::deploy_event::{Event, Finished};
use blixard_api::v1::{DeploymentRecord, DeploymentStep, RollbackPreview, ShownRollback};

use super::daemon::{Daemon, Script};
use super::deploy::event;
use super::{NOW_MS, Run, blixard_with};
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
    let events = vec![event(Event::Finished(Finished { good: true }))];
    Script { deployments: vec![record], preview: Some(preview), events, ..Script::default() }
}

/// Types `answer` on a terminal. Also returns whether the daemon was told to roll back.
async fn on_terminal(script: Script, words: &str, answer: &'static str) -> (Run, bool) {
    let daemon = Daemon::start(script);
    let ran = blixard_with(&daemon.socket(), words, |environment| {
        (environment.input, environment.input_is_terminal) = (Box::new(answer.as_bytes()), true);
        environment.err_terminal = Some(Terminal::new(|| 80, None, None));
    })
    .await;
    (ran, daemon.calls().contains("rollback to"))
}

#[tokio::test]
async fn dry_run_names_the_deployment_and_what_remains() {
    let daemon = Daemon::start(script("path:/blog"));
    insta::assert_snapshot!(daemon.blixard("rollback --own-flake / --dry-run").await, @"
    would undo deployment 7 of path:/blog (commit abababab, by bob, 0s ago)
    blog/web: generation 3 -> 2
    not restored: blog/old was deleted
    --- exit 0
    ");
    assert_eq!(
        daemon.blixard("rollback --own-flake / --dry-run --json").await.json()["notRestored"][0],
        "blog/old was deleted"
    );
    assert_eq!(daemon.calls(), "");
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
async fn script_is_not_asked_and_gets_the_deployment_named() {
    let ran = Daemon::start(script("path:/blog")).blixard("rollback --own-flake /").await;
    assert!(ran.code == 0 && ran.err.starts_with("undoing deployment 7 of path:/blog"), "{ran}");
}

#[tokio::test]
async fn flake_is_chosen_by_directory_or_name_and_never_by_time() {
    let tree = tempfile::tempdir().unwrap();
    std::fs::write(tree.path().join("flake.nix"), "").unwrap();
    let tree = tree.path().display();
    for (words, expected) in [
        (format!("rollback --own-flake {tree}"), Some(7)),
        ("rollback path:/preview".to_owned(), Some(8)),
        ("rollback --own-flake /".to_owned(), None),
        ("rollback unknown".to_owned(), None),
    ] {
        let mut script = script(&format!("path:{tree}"));
        script
            .deployments
            .insert(0, DeploymentRecord { number: 8, source: "path:/preview".into(), ..Default::default() });
        let daemon = Daemon::start(script);
        let ran = daemon.blixard(&words).await;
        match expected {
            Some(number) => {
                assert!(daemon.calls().contains(&format!("of Some({number}), shown 7 to 7")), "{ran}");
            }
            None => assert!(daemon.calls().is_empty() && ran.err.contains("path:/preview"), "{ran}"),
        }
    }
}
