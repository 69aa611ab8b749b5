//! The files that `blixard volume import` reads and `blixard volume export` writes.

use std::fs::{read_to_string, write};

use blixard_api::v1::export_volume_response::{End, Extent, Header, Part};
use blixard_api::v1::{ExportVolumeResponse, Vm, VmStatus};
use blixard_model::Definition;
use serde_json::json;

use super::daemon::{Daemon, Script};
use super::vm::vm;

#[tokio::test]
async fn import_rejects_an_unusable_file_before_any_call() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path().join("disk.zip"), b"PK\x03\x04").unwrap();
    write(dir.path().join("notes"), "text").unwrap();
    let daemon = Daemon::start(Script::default());
    for (file, code, text) in [
        ("absent", 5, "No such file"),
        ("disk.zip", 6, "hint: unpack it, and import the raw disk"),
        ("notes", 6, "hint: name the disk image itself"),
    ] {
        let ran =
            daemon.blixard(&format!("volume import shop/db:data {}/{file}", dir.path().display())).await;
        assert!(ran.code == code && ran.err.contains(text), "{ran}");
    }
    assert_eq!(daemon.calls(), "");
}

#[tokio::test]
async fn import_rejects_a_source_that_does_not_suit_the_volume() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path().join("disk.raw"), [0; 512]).unwrap();
    for (image, file, problem) in
        [("data.img", "", "is a disk"), ("/srv/data.img", "disk.raw", "uses /srv/data.img in place")]
    {
        let mut spec = serde_json::to_value(Definition::minimal(1, 128)).unwrap();
        spec["volumes"] = json!([{ "name": "data", "kind": "local", "image": image, "sizeMib": 64 }]);
        let vms = vec![Vm { spec: spec.to_string(), ..vm("shop/db", VmStatus::Stopped) }];
        let daemon = Daemon::start(Script { vms, ..Script::default() });
        let ran =
            daemon.blixard(&format!("volume import shop/db:data {}/{file}", dir.path().display())).await;
        assert!(ran.code == 6 && ran.err.contains(&format!("volume shop/db:data {problem}")), "{ran}");
    }
}

fn exporting() -> Daemon {
    let parts = [
        Part::Header(Header { size_bytes: 6 }),
        Part::Extent(Extent { offset: 2, data: "ab".into() }),
        Part::End(End::default()),
    ];
    let export = parts.into_iter().map(|part| Ok(ExportVolumeResponse { part: Some(part) })).collect();
    Daemon::start(Script { export, ..Script::default() })
}

#[tokio::test]
async fn export_to_a_pipe_fills_the_holes_with_zeros() {
    let ran = exporting().blixard("volume export shop/db:data -").await;
    assert_eq!(ran.out, "\0\0ab\0\0");
    assert!(ran.err.contains("shop/db:data: exported"), "{ran}");
}

#[tokio::test]
async fn export_replaces_only_a_regular_file_and_only_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("data.img");
    write(&file, "old").unwrap();
    let daemon = exporting();
    let command = format!("volume export shop/db:data {}", dir.path().display());
    for (rest, problem) in [
        ("/data.img", "data.img exists"),
        (" --replace", "is not a regular file"),
        ("/absent/data.img", "cannot write"),
    ] {
        let ran = daemon.blixard(&format!("{command}{rest}")).await;
        assert!(ran.code == 6 && ran.err.contains(problem), "{ran}");
    }
    assert_eq!(read_to_string(&file).unwrap(), "old");
    daemon.blixard(&format!("{command}/data.img --replace")).await;
    assert_eq!(read_to_string(&file).unwrap(), "\0\0ab\0\0");
}
