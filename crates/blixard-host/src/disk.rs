//! Reports growth of this host's disk capacity, so that pending VMs are placed once the operator frees space.
//!
//! Shrinkage is reported only at daemon startup. Images are sparse, so a growing journal could otherwise cost a
//! restarting VM the capacity that it already had.
//!
//! The update is sent on the open stream to the leader. Opening a new one would make the host's lease depend on a write
//! to the Raft log, whose disk may be full.

use std::time::Duration;

use blixard_api::v1::{HostMessage, host_message};
use blixard_convert::{Hello, encode_hello};
use tokio::sync::mpsc;

use crate::DiskGauge;

const MEASURE_INTERVAL: Duration = Duration::from_mins(1);
/// Minimum growth of the host's disk capacity that is reported to the leader. Each report is a Raft log entry, and
/// builds and garbage collection change the free space constantly.
const CHANGE_MIB: u64 = 1 << 10;
/// To be reported, growth of the disk capacity must also be at least 1/64 of the last reported capacity.
const CHANGE_PART: u64 = 64;

/// Reports growth of the disk capacity to the server, and updates `hello` for the next stream. Never returns.
pub(crate) async fn follow(
    gauge: Option<&dyn DiskGauge>,
    hello: &mut Hello,
    server: &mpsc::Sender<HostMessage>,
) {
    let Some(gauge) = gauge else { return std::future::pending().await };
    loop {
        tokio::time::sleep(MEASURE_INTERVAL).await;
        let reported = hello.facts.disk_mib;
        let Some(now) = gauge.disk_mib().await.filter(|&now| should_report(reported, now)) else { continue };
        hello.facts.disk_mib = Some(now);
        let hello = host_message::Message::Hello(encode_hello(hello));
        // If the stream to the leader has ended, the next one reports the new capacity in its first message.
        let _ = server.send(HostMessage { message: Some(hello) }).await;
    }
}

fn should_report(reported: Option<u64>, now: u64) -> bool {
    reported.is_none_or(|reported| now.saturating_sub(reported) >= CHANGE_MIB.max(reported / CHANGE_PART))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_significant_growth_is_reported() {
        for (reported, now, expected) in [
            (None, 0, true),
            (Some(10_000), 10_000, false),
            (Some(10_000), 11_023, false),
            (Some(10_000), 11_024, true),
            (Some(10_000), 8_976, false),
            (Some(0), 1_024, true),
            (Some(640_000), 649_999, false),
            (Some(640_000), 650_000, true),
        ] {
            assert_eq!(should_report(reported, now), expected, "{reported:?} {now}");
        }
    }
}
