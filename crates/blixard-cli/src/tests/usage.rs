//! Usage errors. They need no daemon.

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
