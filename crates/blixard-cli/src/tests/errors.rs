//! Errors for a daemon that closes the connection or is too old.

use tokio::io::AsyncReadExt as _;

use super::blixard_with;
use super::daemon::{Daemon, Script};

#[tokio::test]
async fn lost_connection_is_not_retried() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("blixardd.sock");
    let listener = tokio::net::UnixListener::bind(&socket).unwrap();
    let hang_up = async {
        // The channel may reconnect once, before it has sent the call.
        for _ in 0..3 {
            let (mut stream, _) = listener.accept().await.unwrap();
            // It is a lost connection only after the client has sent the HTTP/2 preface (RFC 9113 §3.4).
            stream.read_exact(&mut [0; 24]).await.unwrap();
        }
    };
    tokio::select! {
        ran = blixard_with(&socket, "vm list", |_| {}) => {
            assert!(ran.err.starts_with("error: lost the connection to blixardd\ncaused by: "), "{ran}");
            assert_eq!(ran.code, 3, "{ran}");
        }
        () = hang_up => panic!("the command keeps connecting"),
    }
}

#[tokio::test]
async fn backup_of_the_cluster_needs_a_server() {
    let ran = Daemon::start(Script::default()).blixard("cluster backup -").await;
    assert!(
        ran.code == 6 && ran.err.contains("hint: run the command on a node with the `server` role"),
        "{ran}"
    );
}

#[tokio::test]
async fn field_that_an_unsupported_cluster_would_ignore_is_refused() {
    let machine_version = Some(blixard_model::StateMachineVersion::V11);
    let daemon = Daemon::start(Script { machine_version, ..Script::default() });
    for words in
        ["backup create db --pin", "vm move db --leave-directories", "cluster token create --node n2"]
    {
        let ran = daemon.blixard(words).await;
        assert!(ran.code == 6 && ran.err.contains("all servers together"), "{words}: {ran}");
    }
    assert_eq!(daemon.calls(), "");
}

#[tokio::test]
async fn status_names_the_reason_if_the_daemon_cannot_list_problems() {
    let ran = Daemon::start(Script::default()).blixard("status").await;
    assert!(ran.err.contains("cannot list the problems: this version of blixardd does not have"), "{ran}");
}

#[tokio::test]
async fn status_of_an_unsupported_cluster_has_the_steps_of_an_upgrade() {
    let machine_version = Some(blixard_model::StateMachineVersion::V11);
    let ran = Daemon::start(Script { machine_version, ..Script::default() }).blixard("status").await;
    assert!(ran.err.contains("all servers together"), "{ran}");
}

#[tokio::test]
async fn gc_only_blixard_fails_on_older_daemon() {
    let ran = Daemon::start(Script::default()).blixard("gc --only-blixard").await;
    assert_eq!((ran.code, ran.out.as_str()), (1, ""), "{}", ran.err);
    assert!(ran.err.contains("different versions"), "{}", ran.err);
}
