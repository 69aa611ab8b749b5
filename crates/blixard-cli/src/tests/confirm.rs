//! Destructive commands show a preview, and require `--confirm`.

use blixard_proto::v1::{ForgottenVolume, VmStatus, Volume};

use super::daemon::{Daemon, Script};
use super::vm::vm;

fn daemon() -> Daemon {
    let volume = |volume: &str, size_mib| Volume {
        volume: volume.to_owned(),
        node: "a".to_owned(),
        size_mib,
        ..Volume::default()
    };
    let forgotten = ForgottenVolume {
        volume: "default/db:data".to_owned(),
        node: "a".to_owned(),
        size_mib: 4096,
        life: 1,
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
    default/db: would be stopped on a (generation 2 runs)
    default/db: would be forgotten, with its roots (generations -)
    default/db: its volumes would be removed, with all that its guest has left
      default/db:data: 4096 MiB on a
    --- stderr
    error: not confirmed, so nothing has been changed
    hint: the same with `--confirm` does it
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
          "state": "unknown",
          "life": 0,
          "sizeMib": 4096,
          "image": "",
          "wanted": false,
          "inUse": false,
          "hostLost": false
        }
      ]
    }
    --- stderr
    error: not confirmed, so nothing has been changed
    hint: the same with `--confirm` does it
    --- exit 6
    "#);
    insta::assert_snapshot!(daemon.blixard("vm delete db --volumes --confirm").await, @"
    default/db: deleted
    --- stderr
    waiting up to 90 s for default/db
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
    default/db:data: would be removed from a, with all that is in its 4096 MiB
    --- stderr
    error: not confirmed, so nothing has been changed
    hint: the same with `--confirm` does it
    --- exit 6
    ");
    insta::assert_snapshot!(daemon.blixard("volume forget db").await, @"
    default/db:data: would be given up; it would take 4096 MiB of a until `blixard volume delete default/db:data --life 1`
    --- stderr
    error: not confirmed, so nothing has been changed
    hint: the same with `--confirm` does it
    --- exit 6
    ");
    insta::assert_snapshot!(daemon.calls(), @r#"
    delete default/db:data wait 0 ms, dry run true, id of 16 bytes
    forget default/db "", dry run true, id of 16 bytes
    "#);
}
