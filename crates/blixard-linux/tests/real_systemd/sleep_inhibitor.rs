//! The sleep inhibitor with a real logind.

use anyhow::{Result, ensure};
use blixard_core::ports::sleep_inhibitor::SleepInhibitor as _;
use blixard_linux::systemd::Logind;

use crate::machine::{Machine, run};

const LIST: [&str; 4] = ["busctl", "call", "org.freedesktop.login1", "/org/freedesktop/login1"];

async fn locks() -> Result<String> {
    run(&[LIST.as_slice(), &["org.freedesktop.login1.Manager", "ListInhibitors"]].concat()).await
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn sleep_is_inhibited_until_guard_is_dropped() -> Result<()> {
    let machine = Machine::get().await?;
    // Other tests kill the bus, and logind does not recover from that.
    run(&["systemctl", "restart", "systemd-logind"]).await?;
    let awake = Logind::new(&machine.systemd).keep().await?;
    let held = locks().await?;
    ensure!(held.contains(r#""sleep" "Blixard""#) && held.contains(r#""block""#), "{held}");
    drop(awake);
    // logind notices the closed descriptor asynchronously.
    for _ in 0..100 {
        if !locks().await?.contains("Blixard") {
            return Ok(());
        }
    }
    anyhow::bail!("the inhibitor is still held: {}", locks().await?)
}
