//! Usage errors that name the right form.

use std::path::Path;

use blixard_model::NAME_RULE;

use super::blixard_with;

async fn refused(words: &str) -> String {
    let ran = blixard_with(Path::new("/nonexistent"), words, |_| {}).await;
    assert_eq!(ran.code, 2, "{words}: {ran}");
    ran.err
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
