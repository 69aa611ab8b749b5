//! The first steps of a user: one machine, one flake, `blixard deploy`.

mod progress;

use std::time::Duration;

use anyhow::ensure;

use super::guest::Guest;
use super::{Context, accounts};
use crate::fixture::{self, Fixture};

const SETTLE_LIMIT: Duration = Duration::from_mins(2);
/// Maximum exposure level of `systemd-analyze security`, in tenths: 4.0 out of 10.
const EXPOSURE: &str = "--threshold=40";
const ROOTS_OF_HELLO: &str = "find /nix/var/nix/gcroots/blixard -lname '*-microvm-hello*'";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    host.run_ok(&["blixard", "status"])?;
    // The remaining exposure is justified in the NixOS module.
    host.run_ok(&["systemd-analyze", "security", "--no-pager", EXPOSURE, "blixardd.service"])?;

    let flake = fixture::deploy(host, Fixture::Guests)?;
    let [hello, world] = ["hello", "world"].map(|name| Guest { host, name });
    for guest in [hello, world] {
        guest.await_boot_after(0)?;
        guest.healthy()?;
    }
    let slice = hello.property("Slice")?;
    ensure!(slice == "blixard-default.slice", "the unit is in {slice}");
    ensure!(!host.look(ROOTS_OF_HELLO)?.is_empty(), "hello has no GC root");
    accounts::check_isolated(&[hello, world])?;

    host.shell(&format!("sed -i '/microvms.hello/d' {flake}/flake.nix; blixard deploy {flake} --prune"))?;
    hello.await_no_unit()?;
    host.await_no_output(SETTLE_LIMIT, ROOTS_OF_HELLO)?;
    host.await_success("[ \"$(blixard vm list -q)\" = default/world ]")?;
    accounts::await_account_count(host, 1)?;
    accounts::check_unresolvable_account(world)?;
    progress::check(host)
}
