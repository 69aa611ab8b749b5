//! Kills all nodes at once under load, on disks that lose unsynced writes, and restarts them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use blixard_core::ports::consensus::Consensus as _;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::log::{LogEngine as _, LogFile, WAL_SECTORS};
use crate::testing::{ALL, Cluster, Keep, Killed};

const WRITERS: u32 = 16;
const ANSWERS: usize = 150;

type Answered = Arc<Mutex<Vec<Vec<u8>>>>;

/// Starts writers that each try all nodes in turn, until they are aborted.
fn write_on(cluster: &Cluster, round: u32) -> (JoinSet<()>, Answered) {
    let answered = Answered::default();
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let answered = Arc::clone(&answered);
        let nodes: Vec<_> = ALL.iter().map(|number| cluster.node(*number).clone()).collect();
        writers.spawn(async move {
            for sequence in 0..=u32::MAX {
                for node in &nodes {
                    let command = format!("{round}/{writer}/{sequence}").into_bytes();
                    if node.propose(command.clone()).await.is_ok() {
                        answered.lock().push(command);
                        break;
                    }
                }
                tokio::task::yield_now().await;
            }
        });
    }
    (writers, answered)
}

/// The log on a disk, by index.
fn log(killed: &Killed) -> BTreeMap<u64, Vec<u8>> {
    let engine = LogFile::open(Box::new(killed.disk.after_a_crash(Keep::Nothing)), WAL_SECTORS).unwrap();
    engine.read(0..u64::MAX, usize::MAX).unwrap().into_iter().collect()
}

/// Checks that the logs agree up to `agreed`. One of the three may lack entries that it had applied, because the other
/// two can commit them before it syncs.
fn assert_same(killed: &BTreeMap<u64, Killed>, agreed: u64) {
    let logs: Vec<_> = killed.values().map(log).collect();
    for index in 0..=agreed {
        let held: Vec<_> = logs.iter().filter_map(|log| log.get(&index)).collect();
        let distinct: BTreeSet<_> = held.iter().collect();
        assert_eq!(distinct.len(), 1, "the nodes hold different entries at {index}");
        assert!(held.len() >= 2, "only {} of 3 nodes hold committed entry {index}", held.len());
    }
}

#[tokio::test]
async fn killing_all_nodes_loses_no_acknowledged_write() {
    let mut cluster = Cluster::of_three().await;
    let mut acknowledged = BTreeSet::new();
    for round in 0..5 {
        let (mut writers, answered) = write_on(&cluster, round);
        while answered.lock().len() < ANSWERS {
            tokio::task::yield_now().await;
        }
        let before_the_kill = answered.lock().clone();
        let keep = if round == 0 { Keep::Nothing } else { Keep::Some(u64::from(round) * 0x9e37_79b9) };
        let killed = cluster.kill_all(keep).await;
        writers.shutdown().await;
        acknowledged.extend(before_the_kill);
        for (number, left) in killed {
            cluster.restart(number, left).await;
        }

        let states = cluster.agree(&ALL).await;

        let states: BTreeSet<_> = states.into_iter().collect();
        let lost: Vec<_> =
            acknowledged.difference(&states).map(|command| String::from_utf8_lossy(command)).collect();
        assert!(lost.is_empty(), "round {round}: lost {lost:?}");
    }
    let agreed = cluster.node(1).raft_status().applied.unwrap().index;
    assert_same(&cluster.kill_all(Keep::Nothing).await, agreed);
    cluster.shutdown().await;
}
