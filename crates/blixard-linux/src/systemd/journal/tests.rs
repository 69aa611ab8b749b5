//! Tests with a shell script in place of `journalctl`.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use futures_util::StreamExt;
use tempfile::TempDir;

use super::*;

const ALL: LogQuery = LogQuery { tail: None, follow: false, since: None };

fn unit() -> RunUnitName {
    RunUnitName::of(&"a/b-c".parse().unwrap())
}

/// A `journalctl` that runs this shell script.
fn script(body: &str) -> (TempDir, Journalctl) {
    let directory = tempfile::tempdir().unwrap();
    let program = directory.path().join("journalctl");
    std::fs::write(&program, format!("#!/bin/sh\n{body}\n")).unwrap();
    std::fs::set_permissions(&program, Permissions::from_mode(0o755)).unwrap();
    (directory, Journalctl::new(program))
}

async fn texts(body: &str) -> Vec<Result<String, String>> {
    let (_directory, journal) = script(body);
    let lines = journal.lines(unit(), ALL).await.unwrap();
    let text = |line: Result<LogLine, JournalError>| line.map(|line| line.text).map_err(|error| error.reason);
    lines.map(text).collect().await
}

#[test]
fn query_matches_only_trusted_fields() {
    let followed = LogQuery { tail: Some(20), follow: true, since: None };
    insta::assert_snapshot!(arguments(&unit(), followed).join("\n"), @r"
    --output=json
    --output-fields=MESSAGE,_SYSTEMD_UNIT,_SYSTEMD_INVOCATION_ID,N_DROPPED
    --all
    --no-pager
    --quiet
    --lines=20
    --follow
    _SYSTEMD_UNIT=blixard-vm-a-b\x2dc-run.service
    _SYSTEMD_UNIT=blixard-vm-a-b\x2dc-fs.service
    _TRANSPORT=stdout
    +
    _TRANSPORT=driver
    MESSAGE_ID=a596d6fe7bfa4994828e72309e95d61e
    OBJECT_SYSTEMD_UNIT=blixard-vm-a-b\x2dc-run.service
    ");
    assert!(arguments(&unit(), ALL).contains(&"--lines=all".to_owned()));
}

#[tokio::test]
async fn lines_arrive_in_order() {
    let body = r#"for text in one two; do
        echo "{\"__REALTIME_TIMESTAMP\":\"1\",\"MESSAGE\":\"$text\"}"
    done"#;
    assert_eq!(texts(body).await, [Ok("one".to_owned()), Ok("two".to_owned())]);
}

#[tokio::test]
async fn oversized_entry_is_skipped() {
    let body = r#"
        printf '{"__REALTIME_TIMESTAMP":"1","MESSAGE":"'
        head -c 2000000 /dev/zero | tr '\0' x
        echo '"}'
        echo '{"__REALTIME_TIMESTAMP":"1","MESSAGE":"next"}'"#;
    assert_eq!(texts(body).await, [Ok("next".to_owned())]);
}

#[tokio::test]
async fn failure_ends_stream_with_stderr() {
    assert_eq!(
        texts("echo 'No journal files were found.' >&2; exit 1").await,
        [Err("exit status: 1: No journal files were found.".to_owned())]
    );
}

#[tokio::test]
async fn missing_program_fails_immediately() {
    let journal = Journalctl::new("/nowhere/journalctl");
    let error = journal.lines(unit(), ALL).await.err().unwrap();
    assert!(error.reason.starts_with("/nowhere/journalctl: "), "{error}");
}

#[test]
fn since_is_passed_with_millisecond_precision() {
    let query = LogQuery { since: Some(blixard_core::time::UnixMillis(1_700_000_000_050)), ..ALL };
    assert!(arguments(&unit(), query).contains(&"--since=@1700000000.050".to_owned()));
}
