//! The contract of [`LeaseWatchdog`], for both the adapter and the fake. It starts without a lease.

use std::time::Duration;

use anyhow::ensure;
use blixard_core::ports::Clock;
use blixard_core::ports::lease_watchdog::LeaseWatchdog;
use blixard_model::lease_watchdog::Until;

/// Lease duration, much longer than a renewal takes.
const LASTS_MS: u64 = 2000;

/// Margin for a busy machine.
const SLACK_MS: u64 = 500;

/// Runs the contract and returns the first violation. Leaves an endless lease.
pub async fn keeps(watchdog: &dyn LeaseWatchdog, clock: &dyn Clock) -> anyhow::Result<()> {
    let at = |ms: u64| Until::At(clock.boot().0 + ms);
    let refused = watchdog.hold(Until::At(clock.boot().0.saturating_sub(1))).await;
    ensure!(refused.is_err(), "a past deadline started a lease: {refused:?}");

    let first = watchdog.hold(at(LASTS_MS)).await?;
    let again = watchdog.hold(at(LASTS_MS)).await?;
    ensure!(again == first, "a renewal changed the lease from {first} to {again}");

    // A delayed, earlier deadline must not shorten the lease.
    let earlier = watchdog.hold(at(LASTS_MS / 4)).await?;
    ensure!(earlier == first, "an earlier deadline ended the lease {first}");
    pass(LASTS_MS / 2).await;
    let kept = watchdog.hold(at(LASTS_MS)).await?;
    ensure!(kept == first, "an earlier deadline shortened the lease {first}");

    pass(LASTS_MS + SLACK_MS).await;
    let second = watchdog.hold(at(LASTS_MS)).await?;
    ensure!(second != first, "the lease {first} has lapsed and is held again");

    let endless = watchdog.hold(Until::Endless).await?;
    ensure!(endless == second, "making the lease endless changed its name");
    pass(LASTS_MS + SLACK_MS).await;
    let still = watchdog.hold(Until::Endless).await?;
    ensure!(still == second, "an endless lease expired");

    // The lease gets a deadline again when a second host joins.
    let ends = watchdog.hold(at(LASTS_MS)).await?;
    ensure!(ends == second, "giving the lease a deadline changed its name");
    pass(LASTS_MS + SLACK_MS).await;
    let third = watchdog.hold(Until::Endless).await?;
    ensure!(third != second, "the lease {second} has lapsed and is held again");
    Ok(())
}

/// Sleeps in real time for the adapter, and in paused time for the fake.
async fn pass(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}
