//! Deletes old generations, if the leader is configured to keep fewer than the state machine does.

use std::time::Duration;

use blixard_core::model::GENERATIONS_KEPT;
use blixard_core::model::command::Command;
use blixard_core::rules::retention::forgettable;

use crate::Server;

/// The command makes every host's assignments be recomputed, so one should cover many VMs.
const INTERVAL: Duration = Duration::from_secs(5);

/// Runs until it is dropped. Returns at once if `keep` is the default.
pub async fn run(server: Server, keep: usize) {
    if keep >= GENERATIONS_KEPT {
        return;
    }
    loop {
        tokio::time::sleep(INTERVAL).await;
        if server.log.raft_status().leads() && server.state.read(|state| !forgettable(state, keep).is_empty())
        {
            let what = format!("deleting old generations, because `storage.keep_generations` is {keep}");
            super::propose(&server, Command::ForgetGenerations { keep: keep as u64 }, &what).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leader::leases::tests::bench::{Bench, HERE};

    #[tokio::test(start_paused = true)]
    async fn only_the_leader_deletes_and_only_if_needed() {
        for (leader, keep, proposes) in [(HERE.0, 1, true), (HERE.0, 5, false), (7, 1, false)] {
            let bench = Bench::elected(None);
            for memory_mib in 64..69 {
                bench.deployed("web", memory_mib);
            }
            bench.log.led_by(Some(leader), 2).await;
            tokio::time::timeout(INTERVAL * 3 / 2, run(bench.server.clone(), keep)).await.unwrap_err();
            let command = Command::ForgetGenerations { keep: keep as u64 };
            assert_eq!(bench.elsewhere.commands().contains(&command), proposes, "{leader} {keep}");
        }
    }
}
