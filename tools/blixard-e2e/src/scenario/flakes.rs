//! Scenarios with flakes that use the features described in the Nix manual.
//!
//! The cases are commands that a user types, so they are a shell script.

use super::Context;

const SCRIPT: &str = include_str!("flakes/real_flakes.sh");

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    host.write("/root/real_flakes.sh", SCRIPT, 0o755)?;
    let limit = std::time::Duration::from_mins(10);
    host.run_within(limit, &["/root/real_flakes.sh"], &[])?.ok().map(drop)
}

pub(crate) fn named_flake(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    host.write("/root/named_flake.sh", include_str!("flakes/named_flake.sh"), 0o755)?;
    let limit = std::time::Duration::from_mins(5);
    host.run_within(limit, &["/root/named_flake.sh"], &[])?.ok().map(drop)
}
