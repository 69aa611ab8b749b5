//! `cluster failover` names the hosts that have not followed.

use super::daemon::{Daemon, Script};

#[tokio::test]
async fn pause_and_resume_warn_about_unreachable_hosts() {
    let daemon = Daemon::start(Script::default());
    insta::assert_snapshot!(daemon.blixard("cluster failover pause").await, @"
    failover paused until `blixard cluster failover resume`
    --- stderr
    warning: n3: the pause is not confirmed, so the lease may still expire
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("cluster failover resume").await, @"
    failover resumed
    --- stderr
    warning: n3: no automatic failover until a new lease deadline is confirmed
    --- exit 0
    ");
}
