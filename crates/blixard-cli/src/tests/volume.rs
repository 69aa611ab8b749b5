//! `blixard volume` with deletions that do not finish, and with a broken export.

use blixard_api::v1::export_volume_response::{Extent, Header, Part};
use blixard_api::v1::{ExportVolumeResponse, ForgottenVolume, Volume, VolumeState};

use super::daemon::{Daemon, Script};

/// Two volumes that their hosts have not removed. The host `b` is lost.
fn deleting() -> Daemon {
    let volume = |name: &str, node: &str| Volume {
        volume: name.to_owned(),
        node: node.to_owned(),
        state: VolumeState::Deleting.into(),
        size_mib: 1,
        image: "disks/\u{1b}[1mx.img".to_owned(),
        host_lost: node == "b",
        ..Volume::default()
    };
    let volumes = vec![volume("default/db:data", "a"), volume("default/old:data", "b")];
    Daemon::start(Script { volumes, ..Script::default() })
}

#[tokio::test]
async fn list_has_no_escape_sequences() {
    insta::assert_snapshot!(deleting().blixard("volume list").await, @"
    VOLUME             NODE       SIZE    STATE      USE      IMAGE
    default/db:data    a          1 MiB   deleting   unused   disks/x.img
    default/old:data   b (lost)   1 MiB   deleting   unused   disks/x.img
    --- exit 0
    ");
}

#[tokio::test]
async fn unfinished_deletion_names_the_host() {
    let daemon = deleting();
    insta::assert_snapshot!(daemon.blixard("volume delete db:data --confirm").await, @"
    --- stderr
    waiting up to 30s for the host to remove default/db:data
    error: volume default/db:data has not been removed yet by a
    hint: the deletion continues in the background; check it with `blixard volume list`
    --- exit 8
    ");
    assert_eq!(daemon.calls(), "delete default/db:data wait 30000 ms");
    insta::assert_snapshot!(daemon.blixard("volume delete old:data --confirm").await, @"
    --- stderr
    waiting up to 30s for the host to remove default/old:data
    error: volume default/old:data has not been removed yet by b, which is lost
    hint: the host removes it when it comes back; to continue without the host, run `blixard volume forget default/old:data`
    --- exit 8
    ");
}

#[tokio::test]
async fn abandoned_volume_without_an_instance_remains_unused() {
    let volume = "shop/db:media".to_owned();
    let forgotten = vec![ForgottenVolume { volume, node: "a".to_owned(), ..ForgottenVolume::default() }];
    let daemon = Daemon::start(Script { forgotten, ..Script::default() });
    for (flag, expected) in [
        ("--dry-run", "shop/db:media: would be abandoned; its data on a would remain, unused\n"),
        ("--confirm", "shop/db:media: abandoned; its data on a remains, unused\n"),
    ] {
        assert_eq!(daemon.blixard(&format!("volume forget shop/db {flag}")).await.out, expected);
    }
}

#[tokio::test]
async fn incomplete_export_leaves_no_file() {
    let parts =
        [Part::Header(Header { size_bytes: 6 }), Part::Extent(Extent { offset: 2, data: "ab".into() })];
    let export = parts.map(|part| Ok(ExportVolumeResponse { part: Some(part) })).into();
    let daemon = Daemon::start(Script { export, ..Script::default() });
    let dir = tempfile::tempdir().unwrap();
    let ran = daemon.blixard(&format!("volume export db:data {}/data.img", dir.path().display())).await;
    assert_ne!(ran.code, 0, "{ran}");
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn choose_sends_and_names_the_chosen_data() {
    for (flag, choice, data) in [
        ("--empty", "Empty(true)", "empty volumes"),
        ("--current", "Current(true)", "its current volumes"),
        ("--node b", r#"Node("b")"#, "the images on b"),
    ] {
        let daemon = Daemon::start(Script::default());
        let ran = daemon.blixard(&format!("volume choose shop/db {flag}")).await;
        assert_eq!(ran.out, format!("shop/db: starts with {data}\n"), "{ran}");
        assert_eq!(daemon.calls(), format!("choose {choice} for shop/db"));
    }
}
