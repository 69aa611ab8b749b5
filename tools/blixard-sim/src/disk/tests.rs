//! Tests of the `Files` contract and of the simulated disk's crash behaviour.

use std::io::Read as _;
use std::path::Path;

use blixard_raft::{Files, RealFiles};

use super::*;

fn new_disk() -> Disk {
    let disk = Disk::default();
    disk.power_on();
    disk
}

fn contents(files: &dyn Files, path: &Path) -> io::Result<Vec<u8>> {
    let mut found = Vec::new();
    files.open(path)?.read_to_end(&mut found)?;
    Ok(found)
}

fn written(files: &dyn Files, path: &Path, bytes: &[u8]) {
    let mut file = files.create(path).unwrap();
    file.write_all(bytes).unwrap();
    file.sync().unwrap();
}

/// Checks the behaviour that checkpoints rely on, for both real and simulated files.
fn check_files_contract(files: &dyn Files, root: &Path) {
    let directory = root.join("a/b");
    assert_eq!(files.list(&directory).unwrap_err().kind(), io::ErrorKind::NotFound);
    assert_eq!(files.create(&directory.join("x")).err().unwrap().kind(), io::ErrorKind::NotFound);
    files.make_directory(&directory).unwrap();
    files.make_directory(&directory).unwrap();
    let (one, two) = (directory.join("one"), directory.join("two"));
    assert_eq!(files.size(&one).unwrap_err().kind(), io::ErrorKind::NotFound);
    assert_eq!(files.remove(&one).unwrap_err().kind(), io::ErrorKind::NotFound);

    written(files, &one, b"first");
    written(files, &two, b"second");
    assert_eq!(files.size(&one).unwrap(), 5);
    let mut held = files.open(&two).unwrap();
    files.rename(&one, &two).unwrap();
    files.sync_directory(&directory).unwrap();

    assert_eq!(files.list(&directory).unwrap(), std::slice::from_ref(&two));
    assert_eq!(contents(files, &two).unwrap(), b"first");
    let mut replaced = Vec::new();
    held.read_to_end(&mut replaced).unwrap();
    assert_eq!(replaced, b"second");
    written(files, &two, b"3");
    assert_eq!(contents(files, &two).unwrap(), b"3");
    let at_offsets = files.open_at_offsets(&two).unwrap();
    at_offsets.set_size(3).unwrap();
    at_offsets.write(2, b"4").unwrap();
    assert_eq!(contents(files, &two).unwrap(), [b'3', 0, b'4']);
    assert_eq!(at_offsets.read(2, &mut [0; 2]).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    files.remove(&two).unwrap();
    assert_eq!(files.list(&directory).unwrap(), Vec::<std::path::PathBuf>::new());
}

#[test]
fn real_files_satisfy_contract() {
    let root = tempfile::tempdir().unwrap();
    check_files_contract(&RealFiles, root.path());
}

#[test]
fn simulated_files_satisfy_contract() {
    check_files_contract(new_disk().files().as_ref(), Path::new("/"));
}

#[test]
fn crash_loses_unsynced_contents_and_names() {
    let disk = new_disk();
    let files = disk.files();
    let root = Path::new("/d");
    files.make_directory(root).unwrap();
    written(files.as_ref(), &root.join("kept"), b"kept");
    files.create(&root.join("empty")).unwrap().write_all(b"lost").unwrap();
    files.sync_directory(root).unwrap();
    written(files.as_ref(), &root.join("nameless"), b"x");
    files.rename(&root.join("kept"), &root.join("renamed")).unwrap();

    disk.power_off(Keep::Nothing);
    assert!(files.list(root).is_err(), "a handle survived the power loss");
    disk.power_on();

    let files = disk.files();
    assert_eq!(files.list(root).unwrap(), [root.join("empty"), root.join("kept")]);
    assert_eq!(contents(files.as_ref(), &root.join("kept")).unwrap(), b"kept");
    assert_eq!(contents(files.as_ref(), &root.join("empty")).unwrap(), b"");
}

#[test]
fn crash_loses_unsynced_log_writes() {
    let disk = new_disk();
    let log = disk.log();
    log.set_size(4096).unwrap();
    log.write(0, &[1; 1024]).unwrap();
    log.sync().unwrap();
    log.write(0, &[2; 1024]).unwrap();

    disk.power_off(Keep::Nothing);
    disk.power_on();

    let mut found = [0; 1024];
    disk.log().read(0, &mut found).unwrap();
    assert_eq!(found, [1; 1024]);
    log.read(0, &mut found).unwrap_err();
}

#[test]
fn torn_write_mixes_old_and_new_sectors() {
    let torn = (0..64).any(|number| {
        let disk = new_disk();
        let log = disk.log();
        log.set_size(4096).unwrap();
        log.write(0, &[7; 4096]).unwrap();
        disk.power_off(Keep::Torn(number));
        disk.power_on();
        let mut found = [0; 4096];
        disk.log().read(0, &mut found).unwrap();
        found.contains(&0) && found.contains(&7)
    });
    assert!(torn);
}

#[test]
fn injected_faults_behave_as_documented() {
    let disk = new_disk();
    let log = disk.log();
    log.set_size(10).unwrap();
    log.sync().unwrap();
    disk.trouble(Trouble::Full);
    assert_eq!(log.write(0, b"x").unwrap_err().kind(), io::ErrorKind::StorageFull);
    disk.trouble(Trouble::None);
    log.write(0, b"x").unwrap();
    disk.trouble(Trouble::SyncsFail(Keep::Nothing));
    log.sync().unwrap_err();
    let mut found = [9];
    log.read(0, &mut found).unwrap();
    assert_eq!(found, [0], "a failed sync loses the unsynced data");
    disk.trouble(Trouble::Lies);
    log.write(0, b"x").unwrap();
    log.sync().unwrap();
    log.write(0, b"y").unwrap();
    log.sync().unwrap();
    disk.power_off_after(0, Keep::Nothing);
    log.write(0, b"z").unwrap_err();
    assert!(!disk.is_on());
    disk.power_on();
    disk.log().read(0, &mut found).unwrap();
    assert_eq!(found, *b"x", "the last sync was not durable");
}
