//! Tests that the space of purged entries is reclaimed.

use super::*;

/// A purged log with two entries in its table and one in its ring, and its peak size.
fn after_a_backlog(last: u64) -> (Disk, usize) {
    let disk = Disk::new();
    let log = open(&disk).unwrap();
    (0..200).for_each(|index| log.commit(&[put(index, 3000)]).unwrap());
    let large = disk.size();
    for index in 200..last {
        log.commit(&[put(index, 3000), Write::PurgeTo(index - 2)]).unwrap();
    }
    log.commit(&[put(last, 3000)]).unwrap();
    (disk.after_a_crash(Keep::Nothing), large)
}

#[test]
fn purged_space_is_reused_and_released_on_open() {
    let (disk, large) = after_a_backlog(1000);
    assert!(disk.size() < large / 2, "the file went from {large} to {} bytes", disk.size());

    assert_eq!(indexes(&open(&disk).unwrap()), [998, 999, 1000]);

    assert!(disk.size() < large / 10, "the file went from {large} to {} bytes", disk.size());
    assert_eq!(indexes(&open(&disk.after_a_crash(Keep::Nothing)).unwrap()), [998, 999, 1000]);
}

#[test]
fn power_loss_during_compaction_loses_nothing() {
    let (sparse, large) = after_a_backlog(201);
    let model = Model::of(&open(&sparse.after_a_crash(Keep::Nothing)).unwrap());
    for steps in 0.. {
        let disk = sparse.after_a_crash(Keep::Nothing);
        let done = open(&Failing::after(steps, &disk)).is_ok();
        for keep in [Keep::Nothing, Keep::Some(steps * 0x9e37_79b9 + 1)] {
            assert!(Model::of(&open(&disk.after_a_crash(keep)).unwrap()).same(&model), "step {steps}");
        }
        if done {
            return assert!(disk.size() < large / 10, "the file did not shrink");
        }
    }
}

#[test]
fn log_opens_when_compaction_lacks_space() {
    let (disk, _) = after_a_backlog(203);
    // All free pages are holes on a full disk, so only the headers and the ring can be written.
    let log = open(&Failing { offset_max: DATABASE as u64, ..Failing::after(u64::MAX, &disk) }).unwrap();
    log.commit(&[put(204, 100)]).unwrap();
    assert_eq!(indexes(&log), [201, 202, 203, 204]);
}
