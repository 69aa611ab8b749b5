//! A closure that does not fit is rejected in advance. A disk that fills up during a fetch leaves nothing registered.

use anyhow::ensure;

use super::{ClosureSize, Lab};
use crate::scenario::Context;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let lab = Lab::start(context, 2, &ClosureSize { paths: 12, bytes: 40 << 20 })?;
    let target = lab.target()?;
    target.shell("mkdir -p /nix/store; mount -t tmpfs -o size=80m,mode=1775,gid=nixbld tmpfs /nix/store")?;
    let peer = Lab::serve(lab.source(0)?, 7000, "--rate 3000000")?;
    let refused = lab.fetch(&[&peer], "--progress")?;
    let printed = refused.unexpected("was not rejected");
    ensure!(
        !refused.status.success() && refused.stdout.contains("not enough space in the Nix store: 12 paths"),
        "{printed}"
    );
    ensure!(!refused.stdout.contains("0 of"), "the transfer started before the rejection: {printed}");
    lab.check_absent()?;

    target.run_ok(&["mount", "-o", "remount,size=120m", "/nix/store"])?;
    lab.start_fetch(&[&peer], "")?;
    lab.wait_for_paths(1)?;
    target.run(&["dd", "if=/dev/zero", "of=/nix/store/.filler", "bs=1M"])?;
    let printed = lab.fetched()?;
    ensure!(printed.contains("not fetched: cannot import the closure into the Nix store"), "{printed}");
    ensure!(printed.contains("No space left"), "the cause is not named: {printed}");
    lab.check_absent()?;

    target.shell("rm /nix/store/.filler")?;
    let fetched = lab.fetch(&[&peer], "")?;
    ensure!(fetched.status.success(), "{}", fetched.unexpected("did not resume after space was freed"));
    lab.check_complete()
}
