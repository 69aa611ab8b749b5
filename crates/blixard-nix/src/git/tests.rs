//! What the script is given, and how its output is read. The scenario `gitops` runs it with real git and sshd.

mod fetch;

use super::*;

fn order(url: &str) -> FetchOrder {
    let policy = serde_json::json!({
        "url": url, "user": "ci", "credentialSecret": "admin/key", "knownHosts": ["a.test ssh-ed25519 AAAAC3 a comment"],
    });
    let (name, policy) = ("infra".parse().unwrap(), serde_json::from_value(policy).unwrap());
    FetchOrder { name, policy, credential: None, known: Vec::new(), expects_known: false, ancestor: None }
}

#[test]
fn credential_for_https_cannot_add_a_line() {
    let order = order("https://a.test/infra");
    let login = |text| {
        files(&order, false, Some(text)).map(|files| files[0].1.clone()).map_err(|obstacle| obstacle.reason)
    };
    assert_eq!(login("me:a:b").unwrap(), "username=me\npassword=a:b\n");
    assert_eq!(login("token").unwrap(), "username=git\npassword=token\n");
    assert_eq!(login("me:a\nhost=b.test").unwrap_err(), "the credential for HTTPS must be one line");
    assert_eq!(files(&order, true, None).unwrap(), [("HOSTS", "repository ssh-ed25519 AAAAC3\n".to_owned())]);
}

#[test]
fn ssh_key_loses_padding_and_carriage_returns() {
    let files =
        files(&order("git@a.test:x"), true, Some("-----BEGIN KEY-----  \r\n  b3Blbg==\r\n-----END KEY-----"));
    assert_eq!(files.unwrap()[0].1, "-----BEGIN KEY-----\nb3Blbg==\n-----END KEY-----\n");
}

#[test]
fn commit_with_a_tree_becomes_a_locked_source() {
    let (commit, path) = ("a".repeat(40), "/nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source");
    let tree =
        format!(r#"{{"hash":"sha256-yLT71u/TtULkqW31/gaIhBtcZFqG7hfk5pd2eUAjiqg=","storePath":"{path}"}}"#);
    let printed = format!(
        "commit {}\ncommit {commit}\ncount 3\ntime 7\nsubject tree \u{1b}[2J  \ntree {tree}\n",
        "b".repeat(40)
    );
    let Some(Fetched::New { subject, source, .. }) = Printed(&printed).fetched(&order("git@a.test:x")) else {
        panic!()
    };
    assert_eq!((subject.as_str(), source.path.as_str()), (r"tree \u{1b}[2J", path));
    assert_eq!((source.rev, source.rev_count, source.last_modified), (Some(commit), Some(3), Some(7)));
}

#[test]
fn each_failure_of_the_transport_has_its_own_cause() {
    let cases = [
        ("@@@\nHost key verification failed.", "the SSH host key of a.test is not in `knownHosts`"),
        ("git@a.test: Permission denied (publickey).", "a.test rejected the SSH key"),
        (
            "Load key \"/x\": error in libcrypto\ngit@a.test: Permission denied (publickey).",
            "the credential is not a",
        ),
        ("ssh: connect to host a.test port 22: Connection refused", "cannot reach a.test: ssh: connect"),
        (
            "fatal: unable to access 'https://a.test/x/': server certificate verification failed",
            "cannot verify a.test: server",
        ),
        ("fatal: couldn't find remote ref refs/heads/main", "the repository has no branch main"),
        ("warning: x\nERROR: Repository not found.", "git failed: ERROR: Repository not found."),
    ];
    for (stderr, expected) in cases {
        let obstacle = failure::of(&order("git@a.test:x"), 11, &Printed(""), stderr);
        assert!(obstacle.reason.starts_with(expected) && obstacle.commit.is_none(), "{obstacle:?}");
    }
}
