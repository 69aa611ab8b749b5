//! The leader's daemon is repeatedly killed during a stream of writes.

use anyhow::ensure;

use super::writers::{self, WriteKind};
use super::{await_equal_states, kill_leader, three};
use crate::scenario::Context;

const ROUNDS: usize = 20;
const WRITERS: u32 = 2;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = three(context)?;
    let binaries = context.binaries()?;
    let [first, second, _] = hosts.as_slice() else { anyhow::bail!("expected three hosts") };
    let vms = writers::deploy_sleepers(first, WRITERS)?;
    writers::start(second, &binaries, WriteKind::Toggle, &vms)?;
    for _ in 0..ROUNDS {
        writers::await_writes(second, 1)?;
        kill_leader(&hosts)?;
        // Each writer may have one acknowledgement in flight from before the kill, so wait for more than that.
        writers::await_writes(second, 1 + vms.len())?;
    }
    super::await_voters(second, 3)?;
    let due = writers::stop(second)?;
    for host in &hosts {
        writers::check(&due, host)?;
    }
    ensure!(writers::acknowledged(second)? >= ROUNDS, "too few writes to prove anything");
    await_equal_states(&hosts).map(drop)
}
