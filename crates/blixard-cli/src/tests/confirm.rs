//! Destructive commands show a preview, and require `--confirm`.

use blixard_api::v1::{ForgottenVolume, VmStatus, Volume};

use super::daemon::{Daemon, Script};
use super::vm::vm;

fn daemon() -> Daemon {
    let volume = |volume: &str, size_mib| Volume {
        volume: volume.to_owned(),
        node: "a".to_owned(),
        size_mib,
        image: "data.img".to_owned(),
        ..Volume::default()
    };
    let forgotten = ForgottenVolume {
        volume: "default/db:data".to_owned(),
        node: "a".to_owned(),
        size_mib: 4096,
        life: 1,
        image: "data.img".to_owned(),
    };
    Daemon::start(Script {
        vms: vec![vm("default/db", VmStatus::Healthy)],
        volumes: vec![volume("default/db:data", 4096), volume("default/db-2:data", 1)],
        forgotten: vec![forgotten],
        gone: true,
        ..Script::default()
    })
}

#[tokio::test]
async fn deleting_vm_with_volumes_requires_confirm() {
    let daemon = daemon();
    insta::assert_snapshot!(daemon.blixard("vm delete db --volumes").await, @"
    default/db: would be stopped on a (running generation 2)
    default/db: would be deleted (generations: -)
    default/db: its volumes would be deleted, with all other files of the VM
      default/db:data: 4096 MiB on a
    --- stderr
    error: not confirmed; nothing was changed
    hint: run again with `--confirm`
    --- exit 6
    ");
    insta::assert_snapshot!(daemon.blixard("vm delete db --volumes -o json").await, @r#"
    {
      "vm": "default/db",
      "stopsOn": "a",
      "generations": [],
      "volumes": true,
      "removedVolumes": [
        {
          "volume": "default/db:data",
          "node": "a",
          "status": "unknown",
          "instance": 0,
          "sizeMib": 4096,
          "image": "data.img",
          "wanted": false,
          "inUse": false,
          "hostLost": false
        }
      ]
    }
    --- stderr
    {"error":{"causes":[],"exitCode":6,"hints":["run again with `--confirm`"],"kind":"rejected","message":"not confirmed; nothing was changed","position":null}}
    --- exit 6
    "#);
    insta::assert_snapshot!(daemon.blixard("vm delete db --volumes --confirm").await, @"
    default/db: deleted
    --- stderr
    waiting up to 1m 30s for default/db to be deleted
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.calls(), @"
    get default/db
    get default/db
    get default/db
    delete default/db with its files wait 90000 ms, id of 16 bytes
    ");
}

#[tokio::test]
async fn deleting_or_abandoning_volume_requires_confirm() {
    let daemon = daemon();
    insta::assert_snapshot!(daemon.blixard("volume delete db:data").await, @"
    default/db:data: would be deleted from a, with all its data (4096 MiB)
    --- stderr
    error: not confirmed; nothing was changed
    hint: run again with `--confirm`
    --- exit 6
    ");
    insta::assert_snapshot!(daemon.blixard("volume forget db").await, @"
    default/db:data: would be abandoned; it would use 4096 MiB on a until you run `blixard volume delete default/db:data --instance 1 --confirm`, which destroys its data
    --- stderr
    error: not confirmed; nothing was changed
    hint: run again with `--confirm`
    --- exit 6
    ");
    insta::assert_snapshot!(daemon.calls(), @r#"
    delete default/db:data wait 0 ms, dry run true, id of 16 bytes
    forget default/db "", dry run true, id of 16 bytes
    "#);
}

#[tokio::test]
async fn vm_delete_names_kept_volumes() {
    insta::assert_snapshot!(daemon().blixard("vm rm db").await, @"
    default/db: deleted
    --- stderr
    waiting up to 1m 30s for default/db to be deleted
    kept on a: any files in vms/default/db of the state directory
    kept volume default/db:data on a: vms/default/db/data.img of the state directory; delete it with `blixard volume delete default/db:data --confirm`, which destroys its data
    --- exit 0
    ");
}

#[tokio::test]
async fn vm_delete_prints_host_and_full_paths() {
    let volume = |name: &str, node: &str| Volume {
        volume: format!("default/db:{name}"),
        node: node.to_owned(),
        image: format!("{name}.img"),
        ..Volume::default()
    };
    let state_dirs = [("a", "/var/lib/blixard/vms/default/db"), ("b", "/srv/vms/default/db")];
    let daemon = Daemon::start(Script {
        vms: vec![vm("default/db", VmStatus::Healthy)],
        volumes: vec![volume("data", "a"), volume("old", "b")],
        state_dirs: state_dirs.map(|(node, dir)| (node.to_owned(), dir.to_owned())).into(),
        gone: true,
        ..Script::default()
    });
    let ran = daemon.blixard("vm rm db --no-wait -o json").await;
    insta::assert_snapshot!(ran.err, @"
    kept on a: any files in /var/lib/blixard/vms/default/db
    kept volume default/db:data on a: /var/lib/blixard/vms/default/db/data.img; delete it with `blixard volume delete default/db:data --confirm`, which destroys its data
    kept volume default/db:old on b: /srv/vms/default/db/old.img; delete it with `blixard volume delete default/db:old --confirm`, which destroys its data
    ");
    let json: serde_json::Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!(json["keptDirectory"], "/var/lib/blixard/vms/default/db");
    assert_eq!(json["keptVolumeFiles"][1]["path"], "/srv/vms/default/db/old.img");
}

#[tokio::test]
async fn vm_delete_preview_keeps_absolute_paths() {
    for image in ["/srv/db/", "/srv/db.img"] {
        let volume = Volume {
            volume: "default/db:data".to_owned(),
            node: "a".to_owned(),
            image: image.to_owned(),
            ..Volume::default()
        };
        let vms = vec![vm("default/db", VmStatus::Healthy)];
        let daemon = Daemon::start(Script { vms, volumes: vec![volume], ..Script::default() });
        let preview = daemon.blixard("vm delete db --volumes").await.out;
        assert!(preview.contains(&format!("would be released; {image} stays on a")), "{preview}");
        assert!(!preview.contains("volumes would be deleted"), "{preview}");
    }
}

#[tokio::test]
async fn forget_describes_shares_and_absolute_paths() {
    for (image, expected, is_destroyed) in [
        ("/srv/db/", "/srv/db/ stays on a", false),
        ("/srv/db.img", "/srv/db.img stays on a", false),
        ("db/", "would use disk space on a", true),
    ] {
        let forgotten = ForgottenVolume {
            volume: "default/db:data".to_owned(),
            node: "a".to_owned(),
            size_mib: 1,
            life: 1,
            image: image.to_owned(),
        };
        let daemon = Daemon::start(Script { forgotten: vec![forgotten], ..Script::default() });
        let preview = daemon.blixard("volume forget db").await.out;
        assert!(preview.contains(expected) && !preview.contains("MiB"), "{preview}");
        assert_eq!(preview.contains("destroys"), is_destroyed, "{preview}");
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
