//! Command lines and usage errors. They need no daemon.

use std::ffi::OsString;
use std::path::Path;

use blixard_model::NAME_RULE;

use super::blixard_with;

async fn refused(words: &str) -> String {
    let ran = blixard_with(Path::new("/nonexistent"), words, |_| {}).await;
    assert_eq!((ran.code, ran.out.as_str()), (2, ""), "{words}: {ran}");
    ran.err
}

#[tokio::test]
async fn invalid_value_is_named_with_the_valid_form() {
    for (words, expected) in [
        ("vm lst", "tip: some similar subcommands exist: 'ls', 'list'"),
        (
            "vm list --status ill",
            "[possible values: pending, fetching, starting, running, healthy, unhealthy, paused, stopping, stopped, failed, succeeded, deleting]",
        ),
        ("vm list --tenant OTHER", r#"the tenant name "OTHER" must be lower-case letters"#),
        (
            "vm show Hello",
            r#"the VM name "Hello" must be lower-case letters, digits and `-`, beginning and ending with a letter or digit"#,
        ),
        ("vm stop a/b/c", r#""a/b/c" is not a valid VM name: expected `name` or `tenant/name`"#),
        ("volume delete shop/db", r#""shop/db" is not a volume: expected `vm:volume` or `tenant/vm:volume`"#),
        ("volume forget shop/db:../x", r#"the volume name "../x" must be lower-case letters"#),
        (
            "deploy .#packages.x",
            "`#packages.x` is not a VM: expected `#NAME`, `#microvms.NAME` or `#nixosConfigurations.NAME`",
        ),
        ("node drain b --max-parallel 0", "0 is not in 1..=4294967295"),
        ("top --interval 10ms", "at least 1s"),
    ] {
        let error = refused(words).await;
        assert!(error.contains(expected), "{words}: {error}");
    }
}

#[tokio::test]
async fn incomplete_or_conflicting_arguments_are_refused() {
    for words in [
        "vm",
        "deploy --no-wait --dry-run",
        "deploy --timeout 10",
        "deploy --timeout 0s",
        "deploy --plan 12",
        "deploy --plan 0123456789abcdef --dry-run",
        "deploy --plan 0123456789abcdef --plan-only",
    ] {
        refused(words).await;
    }
}

#[tokio::test]
async fn usage_error_is_json_on_request() {
    insta::assert_snapshot!(refused("vm show --json").await, @r#"{"error":{"causes":[],"exitCode":2,"hints":["run the command with `--help`"],"kind":"usage","message":"the following required arguments were not provided:\n  <VM>","position":null}}"#);
}

#[tokio::test]
async fn only_typos_get_suggestions() {
    for words in ["gc --force", "rm", "vm exec", "vm shell", "vm show hello --all"] {
        let error = refused(words).await;
        assert!(!error.contains("tip"), "{words}: {error}");
    }
    assert!(refused("gc --dryrun").await.contains("'--dry-run'"));
}

#[tokio::test]
async fn usage_error_quotes_short_excerpt() {
    let error = refused(&format!("vm show {}", "X".repeat(100_000))).await;
    assert!(error.len() < 600, "{error}");
}

#[tokio::test]
async fn common_mistakes_get_a_tip() {
    for (words, tip) in [
        ("vm exec site uptime", "`blixard vm exec VM -- COMMAND`"),
        ("vm ssh site uptime --json", "`blixard vm ssh VM -- COMMAND`"),
        ("exec site", "`blixard vm exec`"),
        ("drain n1", "`blixard node drain`"),
        ("deployment show 5d0c41e7a9b3428f8c1e6f20b7d94a13", "`blixard deployment list`"),
    ] {
        let error = refused(words).await;
        assert!(error.contains(tip), "{words}: {error}");
    }
}

#[tokio::test]
async fn secret_on_the_command_line_is_not_repeated() {
    for words in ["secret set key=hunter2", "secret set key hunter2", "secret set key=hunter2 --json"] {
        let error = refused(words).await;
        assert!(error.contains("SECRET < FILE") && !error.contains("hunter2"), "{error}");
    }
}

#[tokio::test]
async fn refused_vm_name_is_answered_with_the_rule() {
    let long = "a".repeat(64);
    let commands = [
        "vm show @",
        "vm stop web @",
        "vm exec @",
        "vm cp @:/etc .",
        "vm cp file @:/etc",
        "vm rollback @",
        "logs @",
        "task run @",
        "events --vm @",
        "vm list --group @",
        "volume forget @",
        "volume delete @:data",
        "volume import @:data disk",
        "deploy .#microvms.@",
    ];
    for name in ["Web", "a_b", "a.b", "-zeb", "web-", "a/b/c", "shop/", "/web", &long] {
        for words in commands.map(|command| command.replace('@', name)) {
            let error = refused(&words).await;
            assert!(error.contains(NAME_RULE), "{words}: {error}");
        }
    }
}

/// The command lines that the manual of the last release shows must keep parsing.
const RELEASED: &str = "
--socket /s -o table status
--output wide status --socket /s
status -o json
deploy
deploy .#web --take-over --dry-run -L --show-trace --override-input a ./a --override-input b ./b
deploy --prune --print-build-logs --impure
deploy --override-input a ./a github:o/r#nixosConfigurations.web
vm list --tenant shop --node a --status failed --stale
vm show shop/web --stale
vm explain web --stale
vm start web --no-wait
vm stop web --no-wait
vm restart web --no-wait
vm history web
vm delete web --no-wait --volumes --dry-run --confirm
vm logs web -f -n 5 -t
vm logs web --follow --lines 5 --timestamps
vm console web
volume list --tenant shop --stale
volume import web:var.img /disk.img --replace
volume delete db:data --instance 3 --dry-run --confirm --no-wait
volume forget db:data --dry-run --confirm
volume forget shop/db
node list --stale
node cordon a
node uncordon 2
node drain a --deadline 90s --max-parallel 2 --no-wait
node lost a --confirm --force
node remove a --no-wait
cluster init
cluster token create
cluster token create --ttl 1d --role server --role host --role builder
cluster preemption on
cluster preemption off
cluster status --digest
rebalance --dry-run --max-parallel 2 --no-wait
rebalance --stop
events --after 120 --vm web --node a
events --since 2/120
watch --after 2/120 --vm web --node a
watch --since 120
gc --dry-run --keep 3 --node a
completions bash
completions zsh
completions fish
man /dir
";

#[test]
fn released_command_lines_still_parse() {
    for line in RELEASED.trim().lines() {
        let args: Vec<OsString> = std::iter::once("blixard").chain(line.split(' ')).map(Into::into).collect();
        if let Err(error) = crate::usage::parse(&args, None) {
            panic!("{line}: {error}");
        }
    }
}

#[test]
fn every_confirmation_has_the_same_flags() {
    let mut commands = vec![<crate::commands::Cli as clap::CommandFactory>::command()];
    let mut found = 0;
    while let Some(command) = commands.pop() {
        for flag in command.get_arguments().filter(|flag| flag.get_long() == Some("confirm")) {
            let spellings = (flag.get_short(), flag.get_visible_aliases());
            assert_eq!(spellings, (Some('y'), Some(vec!["yes"])), "{}", command.get_name());
            found += 1;
        }
        commands.extend(command.get_subcommands().cloned());
    }
    assert!(found >= 10, "{found}");
}
