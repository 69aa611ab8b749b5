//! Deletes old generations, if the leader is configured to keep fewer than the state machine does.

use std::time::Duration;

use blixard_core::model::GENERATIONS_KEPT;
use blixard_core::model::command::Command;
use blixard_core::vm::rules::retention::forgettable;
use tonic::Status;

use crate::Server;
use crate::leader::duties::Duty;

/// The command makes every host's assignments be recomputed, so one should cover many VMs.
const INTERVAL: Duration = Duration::from_secs(5);

pub(crate) fn duty(keep: usize) -> Duty {
    Duty::new("generations", move |server| forget(server, keep))
}

async fn forget(server: Server, keep: usize) -> Result<(), Status> {
    if keep >= GENERATIONS_KEPT {
        return Ok(());
    }
    loop {
        tokio::time::sleep(INTERVAL).await;
        if server.state.read(|state| !forgettable(state, keep).is_empty()) {
            server.proposer().submit(Command::ForgetGenerations { keep: keep as u64 }).await?;
            tracing::info!("deleting old generations, because `storage.keep_generations` is {keep}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fencing::leader::tests::bench::{Bench, HERE};

    #[tokio::test(start_paused = true)]
    async fn only_the_leader_deletes_and_only_if_needed() {
        for (leader, keep, proposes) in [(HERE.0, 1, true), (HERE.0, 5, false), (7, 1, false)] {
            let bench = Bench::elected(None);
            for memory_mib in 64..69 {
                bench.deployed("web", memory_mib);
            }
            bench.log.led_by(Some(leader), 2).await;
            let driver = crate::leader::duties::run(bench.server.clone(), vec![duty(keep)]);
            tokio::time::timeout(INTERVAL * 3 / 2, driver).await.unwrap_err();
            let command = Command::ForgetGenerations { keep: keep as u64 };
            assert_eq!(bench.elsewhere.commands().contains(&command), proposes, "{leader} {keep}");
        }
    }
}
