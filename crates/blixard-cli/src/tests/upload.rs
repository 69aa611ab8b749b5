//! `blixard deploy`: uploading sources to the builder.

use blixard_api::missing_input::with_missing_input;
use tonic::Status;

use super::Run;
use super::daemon::{Daemon, Script};
use super::deploy::all_well;
use super::nix::{FakeNix, METADATA};

const OWN: &str = "/nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source";
const LOCAL: &str = "/nix/store/nrnq4cm2zdmg6wsvrfs2gkav182j9adi-source";

/// A flake with a local, a remote and a relative input.
fn with_inputs() -> FakeNix {
    let nix = FakeNix::new();
    let nodes = r#""nodes":{"lib":{"locked":{"__final":true,"dir":"nix","lastModified":1,"narHash":"sha256-tPh1F2V/JEEUIGQ1qxAczYRf+ivEvQ3jsOd5OQtABhw=","path":"/home/me/$lib","type":"path"}},"far":{"locked":{"narHash":"sha256-47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=","type":"github"}},"sub":{"locked":{"narHash":"sha256-47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=","path":"./sub","type":"path"},"parent":[]},"#;
    nix.set_stdout("metadata", &METADATA.replace(r#""nodes":{"#, nodes));
    nix.set_stdout("--json", &format!(r#""{LOCAL}""#));
    nix
}

/// A builder that lacks the flake's own source.
fn lacking_flake() -> Script {
    Script { wanted: vec![OWN.to_owned()], ..Script::default() }
}

async fn deploy(script: Script, nix: &FakeNix) -> (Run, String) {
    let daemon = Daemon::start(Script { events: all_well(), ..script });
    (daemon.with_nix(nix, "deploy").await, daemon.calls())
}

#[tokio::test]
async fn sources_known_to_builder_are_not_sent() {
    let nix = with_inputs();
    let (ran, calls) = deploy(Script::default(), &nix).await;
    assert_eq!(ran.code, 0, "{ran}");
    assert_eq!(calls.lines().next(), Some(format!("upload of {OWN} {LOCAL}").as_str()));
    assert!(!calls.contains("took") && !ran.err.contains("uploading"), "{calls} {ran}");
    assert_eq!(nix.calls().lines().count(), 1, "{}", nix.calls());
}

#[tokio::test]
async fn missing_sources_are_sent_in_requested_order() {
    let nix = with_inputs();
    let wanted = vec![LOCAL.to_owned(), OWN.to_owned()];
    let (ran, calls) = deploy(Script { wanted, ..Script::default() }, &nix).await;
    assert_eq!(ran.code, 0, "{ran}");
    let took: Vec<_> = calls.lines().filter(|line| line.starts_with("took")).collect();
    assert_eq!(took, [format!("took {LOCAL} of 13 bytes"), format!("took {OWN} of 13 bytes")]);
    assert!(ran.err.contains(&format!("uploading {OWN}\n")), "{ran}");
    insta::assert_snapshot!(nix.calls(), @r#"
    nix --extra-experimental-features nix-command flakes flake metadata --json --no-write-lock-file .
    nix-store --realise /nix/store/nrnq4cm2zdmg6wsvrfs2gkav182j9adi-source
    nix --extra-experimental-features nix-command flakes eval --json --impure --expr (builtins.fetchTree (builtins.fromJSON "{\"narHash\":\"sha256-tPh1F2V/JEEUIGQ1qxAczYRf+ivEvQ3jsOd5OQtABhw=\",\"path\":\"/home/me/\$lib\",\"type\":\"path\"}")).outPath
    nix-store --check-validity --print-invalid /nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source
    nix --extra-experimental-features nix-command flakes store dump-path /nix/store/nrnq4cm2zdmg6wsvrfs2gkav182j9adi-source
    nix --extra-experimental-features nix-command flakes store dump-path /nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source
    "#);
}

#[tokio::test]
async fn rejected_upload_fails_with_builder_error() {
    let refused = Some(Status::resource_exhausted("the source has more than 1 MiB"));
    let (ran, calls) = deploy(Script { refused, ..lacking_flake() }, &FakeNix::new()).await;
    insta::assert_snapshot!(ran, @"
    --- stderr
    locking .
    uploading /nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source
    error: the source has more than 1 MiB
    --- exit 6
    ");
    assert!(!calls.contains("deploy"), "{calls}");
}

#[tokio::test]
async fn failed_nar_dump_fails_deployment() {
    let nix = FakeNix::new();
    nix.fail_subcommand("dump-path", "error: path is not valid");
    let (ran, calls) = deploy(lacking_flake(), &nix).await;
    insta::assert_snapshot!(ran, @"
    --- stderr
    locking .
    uploading /nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source
    error: `nix store dump-path /nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source` failed
      path is not valid
    --- exit 7
    ");
    assert!(!calls.contains("deploy"), "{calls}");
}

/// Deploys with a builder that always reports this input as missing.
async fn deploy_without(path: &str, nix: &FakeNix) -> (Run, String) {
    let status = Status::aborted("the builder cannot fetch the input: HTTP error 401");
    let events = vec![Err(with_missing_input(status, &path.parse().unwrap()))];
    let daemon = Daemon::sending(events);
    (daemon.with_nix(nix, "deploy").await, daemon.calls())
}

#[tokio::test]
async fn changed_local_input_is_not_sent() {
    let nix = with_inputs();
    nix.set_stdout("--json", &format!(r#""{OWN}""#));
    let (ran, calls) = deploy_without(LOCAL, &nix).await;
    insta::assert_snapshot!(ran, @"
    --- stderr
    locking .
    the builder cannot fetch the input `lib`; fetching it here
    error: the builder cannot fetch the input: HTTP error 401
    caused by: Nix stored an input of the flake at /nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source instead of /nix/store/nrnq4cm2zdmg6wsvrfs2gkav182j9adi-source
    hint: run `nix flake update` to lock the inputs again
    --- exit 7
    ");
    assert_eq!(calls.matches("upload of").count(), 1, "{calls}");
}

#[tokio::test]
async fn missing_input_is_offered_once() {
    let (ran, calls) = deploy_without(LOCAL, &with_inputs()).await;
    assert_eq!(ran.code, 7, "{ran}");
    assert_eq!(calls.matches(&format!("upload of {LOCAL}\n")).count(), 1, "{calls}");
    assert_eq!(calls.matches("deploy [").count(), 2, "{calls}");
}

#[tokio::test]
async fn missing_path_outside_lock_file_is_not_offered() {
    let other = "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-source";
    let (ran, calls) = deploy_without(other, &with_inputs()).await;
    assert_eq!(ran.code, 7, "{ran}");
    assert!(!calls.contains(other), "{calls}");
}

#[tokio::test]
async fn builder_cannot_request_unoffered_path() {
    let nix = with_inputs();
    let other = "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-private";
    let wanted = vec![OWN.to_owned(), other.to_owned()];
    let (ran, calls) = deploy(Script { wanted, ..Script::default() }, &nix).await;
    insta::assert_snapshot!(ran, @"
    --- stderr
    locking .
    error: the builder requested /nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-private, which is not part of the flake
    hint: nothing was uploaded; check that the builder is trustworthy
    --- exit 6
    ");
    assert!(!calls.contains("deploy") && !nix.calls().contains("dump-path"), "{calls} {}", nix.calls());
}

#[tokio::test]
async fn flake_changed_after_locking_is_not_sent() {
    let nix = FakeNix::new();
    nix.set_stdout("print-invalid", OWN);
    nix.set_stdout("prefetch", &format!(r#"{{"storePath":"{LOCAL}"}}"#));
    let (ran, _) = deploy(lacking_flake(), &nix).await;
    insta::assert_snapshot!(ran, @"
    --- stderr
    locking .
    error: the flake changed while it was being read
    hint: nothing was uploaded; deploy again
    --- exit 7
    ");
}
