//! `blixard cluster join`, `cluster token list` and `cluster token revoke`.

use std::io::{self, Read};

use blixard_api::v1::{Role, TokenInfo};

use super::daemon::{Daemon, Script};
use super::{Run, blixard_with};

fn daemon() -> Daemon {
    let token = |id: &str, expired, used_by: &str| TokenInfo {
        node: String::new(),
        id: id.to_owned(),
        roles: vec![Role::Host.into()],
        expires_at_ms: 1_700_000_000_000,
        expired,
        used_by: used_by.to_owned(),
    };
    let tokens = vec![token("aaaa", true, ""), token("bbbb", true, "b"), token("cccc", false, "")];
    let mut script = Script { tokens, ..Script::default() };
    script.status.cluster_id = "c1".to_owned();
    Daemon::start(script)
}

async fn join_with_input(daemon: &Daemon, input: impl Read + Send + 'static) -> Run {
    blixard_with(&daemon.socket(), "cluster join -", |environment| environment.input = Box::new(input)).await
}

#[tokio::test]
async fn token_from_standard_input_is_trimmed() {
    let daemon = daemon();
    assert_eq!(join_with_input(&daemon, "\u{feff}blixard1.x\r\n".as_bytes()).await.code, 0);
    assert_eq!(daemon.calls(), r#"join "blixard1.x""#);
}

#[tokio::test]
async fn endless_token_input_is_rejected() {
    insta::assert_snapshot!(join_with_input(&daemon(), io::repeat(b'x')).await, @"
    --- stderr
    error: cannot read the token from standard input: it is larger than 1 MiB
    hint: pass the output of `blixard cluster token create`
    --- exit 2
    ");
}

#[tokio::test]
async fn token_list_shows_status_of_each_token() {
    insta::assert_snapshot!(daemon().blixard("cluster token list").await, @"
    ID     STATUS    ROLES   EXPIRES                USED BY
    aaaa   expired   host    2023-11-14T22:13:20Z   -
    bbbb   used      host    2023-11-14T22:13:20Z   b
    cccc   unused    host    2023-11-14T22:13:20Z   -
    --- exit 0
    ");
}
