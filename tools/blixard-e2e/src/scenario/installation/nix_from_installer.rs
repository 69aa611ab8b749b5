//! A cluster whose Nix is outside the daemon's PATH, as Nix's own installer leaves it.

use anyhow::ensure;

use super::{PROFILE, deploy_with_profile, move_nix_to_profile};
use crate::fixture::{self, Fixture};
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, init, join_with};
use crate::scenario::guest::{Guest, field};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [builder, host] = &context.hosts()?;
    move_nix_to_profile(builder)?;
    move_nix_to_profile(host)?;
    let nix = format!("[nix]\ncommand = \"{PROFILE}/nix\"\nstore_command = \"{PROFILE}/nix-store\"\n");
    init(builder, &binaries, Kind::Builds, &nix)?;
    join_with(host, &binaries, builder, Kind::Runs, &nix)?;

    deploy_with_profile(builder, &fixture::prepare(builder, Fixture::Sleepers(1))?)?;
    let shown = Guest { host: builder, name: "sleeper-1" }.await_status("healthy")?;
    ensure!(field(&shown, "node") == host.name(), "the VM does not run on {}: {shown}", host.name());
    Ok(())
}
