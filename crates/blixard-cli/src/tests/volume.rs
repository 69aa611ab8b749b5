//! `blixard volume …`.

use blixard_api::v1::{ForgottenVolume, Volume, VolumeState};

use super::daemon::{Daemon, Script};

fn data() -> Volume {
    Volume {
        rbd_image: String::new(),
        measured_mib: None,
        volume: "shop/db:data".to_owned(),
        node: "a".to_owned(),
        state: VolumeState::Made.into(),
        size_mib: 4096,
        image: "data.img".to_owned(),
        wanted: true,
        in_use: true,
        host_lost: false,
        life: 3,
        data: None,
    }
}

/// An abandoned instance on a host that has come back.
fn abandoned() -> Volume {
    Volume {
        node: "b".to_owned(),
        state: VolumeState::GivenUp.into(),
        size_mib: 60,
        wanted: false,
        in_use: false,
        life: 1,
        ..data()
    }
}

fn old() -> Volume {
    Volume {
        volume: "default/old:scratch".to_owned(),
        node: "b".to_owned(),
        state: VolumeState::Deleting.into(),
        size_mib: 1,
        image: "disks/\u{1b}[1mx.img".to_owned(),
        host_lost: true,
        ..Volume::default()
    }
}

fn daemon(gone: bool) -> Daemon {
    let of = |volume: &str, size_mib, life| {
        let (volume, node) = (volume.to_owned(), "a".to_owned());
        ForgottenVolume { volume, node, size_mib, life, image: String::new() }
    };
    Daemon::start(Script {
        volumes: vec![old(), data(), abandoned()],
        forgotten: vec![of("shop/db:data", 4096, 3), of("shop/db:media", 0, 0)],
        gone,
        ..Script::default()
    })
}

#[tokio::test]
async fn volume_list_shows_host_and_use() {
    let daemon = daemon(false);
    insta::assert_snapshot!(daemon.blixard("volume list").await, @"
    VOLUME                NODE       SIZE       STATE                   USE      IMAGE
    default/old:scratch   b (lost)   1 MiB      deleting                unused   disks/x.img
    shop/db:data          a          4096 MiB   created                 in use   data.img
    shop/db:data          b          60 MiB     abandoned, instance 1   unused   data.img
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("volume list --tenant shop -o json").await, @r#"
    {
      "volumes": [
        {
          "volume": "shop/db:data",
          "node": "a",
          "status": "created",
          "instance": 3,
          "sizeMib": 4096,
          "image": "data.img",
          "wanted": true,
          "inUse": true,
          "hostLost": false
        },
        {
          "volume": "shop/db:data",
          "node": "b",
          "status": "abandoned",
          "instance": 1,
          "sizeMib": 60,
          "image": "data.img",
          "wanted": false,
          "inUse": false,
          "hostLost": false
        }
      ],
      "revision": 42,
      "incarnation": 1,
      "after": "42"
    }
    --- exit 0
    "#);
    let nothing = Daemon::start(Script::default());
    insta::assert_snapshot!(nothing.blixard("volume list").await, @"
    --- stderr
    no volumes
    --- exit 0
    ");
}

#[tokio::test]
async fn volume_delete_waits_for_host() {
    let gone = daemon(true);
    insta::assert_snapshot!(gone.blixard("volume delete shop/db:data --confirm").await, @"
    shop/db:data: deleted
    --- stderr
    waiting up to 30s for the host to remove shop/db:data
    --- exit 0
    ");
    insta::assert_snapshot!(gone.blixard("volume delete shop/db:data --dry-run").await, @"
    shop/db:data: would be deleted from a, with all its data (4096 MiB)
    --- exit 0
    ");
    insta::assert_snapshot!(gone.blixard("volume delete shop/db:data --confirm -o json").await, @r#"
    {
      "volume": "shop/db:data",
      "node": "a",
      "status": "created",
      "instance": 3,
      "sizeMib": 4096,
      "image": "data.img",
      "wanted": true,
      "inUse": true,
      "hostLost": false,
      "gone": true,
      "dryRun": false
    }
    --- stderr
    waiting up to 30s for the host to remove shop/db:data
    --- exit 0
    "#);
    gone.blixard("volume delete shop/db:data --instance 1 -y").await;
    insta::assert_snapshot!(gone.calls(), @"
    delete shop/db:data wait 30000 ms, dry run false, id of 16 bytes
    delete shop/db:data wait 0 ms, dry run true, id of 16 bytes
    delete shop/db:data wait 30000 ms, dry run false, id of 16 bytes
    delete shop/db:data instance 1 wait 30000 ms, dry run false, id of 16 bytes
    ");
    let stays = daemon(false);
    insta::assert_snapshot!(stays.blixard("volume delete shop/db:data --confirm --no-wait").await, @"
    shop/db:data: deleting
    --- exit 0
    ");
    insta::assert_snapshot!(stays.blixard("volume delete shop/db:data --confirm").await, @"
    --- stderr
    waiting up to 30s for the host to remove shop/db:data
    error: volume shop/db:data has not been removed yet by a
    hint: the deletion continues in the background; check it with `blixard volume list`
    --- exit 8
    ");
    insta::assert_snapshot!(stays.blixard("volume delete old:scratch --confirm").await, @"
    --- stderr
    waiting up to 30s for the host to remove default/old:scratch
    error: volume default/old:scratch has not been removed yet by b, which is lost
    hint: the host removes it when it comes back; to continue without the host, run `blixard volume forget default/old:scratch`
    --- exit 8
    ");
    insta::assert_snapshot!(stays.blixard("volume delete missing:data --confirm").await, @"
    --- stderr
    waiting up to 30s for the host to remove default/missing:data
    error: volume default/missing:data not found
    --- exit 5
    ");
    insta::assert_snapshot!(stays.blixard("volume delete shop/db").await, @r#"
    --- stderr
    error: invalid value 'shop/db' for '<VOLUME>': "shop/db" is not a volume: expected `vm:volume` or `tenant/vm:volume`; each name must be lower-case letters, digits and `-`, beginning and ending with a letter or digit

    For more information, try '--help'.
    --- exit 2
    "#);
}

#[tokio::test]
async fn forget_names_host_of_each_volume() {
    let daemon = daemon(false);
    insta::assert_snapshot!(daemon.blixard("volume forget shop/db --dry-run").await, @"
    shop/db:data: would be abandoned; it would use 4096 MiB on a until you run `blixard volume delete shop/db:data --instance 3 --confirm`, which destroys its data
    shop/db:media: would be abandoned; its data on a would remain, unused
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("volume forget shop/db:data --confirm").await, @"
    shop/db:data: abandoned; it uses 4096 MiB on a until you run `blixard volume delete shop/db:data --instance 3 --confirm`, which destroys its data
    shop/db:media: abandoned; its data on a remains, unused
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("volume forget shop/db --confirm -o json").await, @r#"
    {
      "forgotten": [
        {
          "volume": "shop/db:data",
          "node": "a",
          "sizeMib": 4096,
          "instance": 3
        },
        {
          "volume": "shop/db:media",
          "node": "a",
          "sizeMib": 0,
          "instance": 0
        }
      ],
      "dryRun": false
    }
    --- exit 0
    "#);
    insta::assert_snapshot!(daemon.blixard("volume forget shop/db:../x").await, @r#"
    --- stderr
    error: invalid value 'shop/db:../x' for '<VM[:VOLUME]>': the volume name "../x" must be lower-case letters, digits and `-`, beginning and ending with a letter or digit

    For more information, try '--help'.
    --- exit 2
    "#);
    insta::assert_snapshot!(daemon.calls(), @r#"
    forget shop/db "", dry run true, id of 16 bytes
    forget shop/db "data", dry run false, id of 16 bytes
    forget shop/db "", dry run false, id of 16 bytes
    "#);
}

#[tokio::test]
async fn export_writes_a_file_only_once_it_is_complete() {
    use blixard_api::v1::ExportVolumeResponse;
    use blixard_api::v1::export_volume_response::{End, Extent, Header, Part};
    let parts = [
        Part::Header(Header { size_bytes: 6 }),
        Part::Extent(Extent { offset: 2, data: "ab".into() }),
        Part::End(End::default()),
    ];
    for (count, expected) in [(2, None), (3, Some(b"\0\0ab\0\0".to_vec()))] {
        let export =
            parts[..count].iter().map(|part| Ok(ExportVolumeResponse { part: Some(part.clone()) })).collect();
        let (daemon, dir) =
            (Daemon::start(Script { export, ..Script::default() }), tempfile::tempdir().unwrap());
        let file = dir.path().join("data.img");
        let printed = daemon.blixard(&format!("volume export db:data {}", file.display())).await.to_string();
        assert_eq!(
            (std::fs::read(&file).ok(), printed.contains("exit 0")),
            (expected.clone(), expected.is_some()),
            "{printed}"
        );
        assert_eq!(dir.path().read_dir().unwrap().count(), usize::from(expected.is_some()));
    }
}

#[tokio::test]
async fn wide_list_has_the_data_column() {
    let listed = daemon(false).blixard("volume list -o wide").await.out;
    assert!(listed.contains("DATA"), "{listed}");
}

#[tokio::test]
async fn choose_sends_and_names_the_chosen_data() {
    for (flag, choice, data) in [
        ("--empty", "Empty(true)", "empty volumes"),
        ("--current", "Current(true)", "its current volumes"),
        ("--node b", r#"Node("b")"#, "the images on b"),
    ] {
        let daemon = daemon(false);
        let ran = daemon.blixard(&format!("volume choose shop/db {flag}")).await;
        assert_eq!(ran.out, format!("shop/db: starts with {data}\n"), "{ran}");
        assert_eq!(daemon.calls(), format!("choose {choice} for shop/db"));
    }
}
