//! Continuous garbage collection does not remove paths that are being fetched.

use anyhow::ensure;

use super::{ClosureSize, Lab, ROOT};
use crate::scenario::Context;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let lab = Lab::start(context, 2, &ClosureSize { paths: 60, bytes: 32 << 20 })?;
    let target = lab.target()?;
    let peer = Lab::serve(lab.source(0)?, 7000, "--rate 1500000")?;
    lab.start_fetch(&[&peer], &format!("--root {ROOT}"))?;
    lab.wait_for_paths(2)?;
    let mut collections = 0;
    while !lab.fetch_output()?.lines().any(super::is_final_line) {
        target.run_ok(&["nix-store", "--gc"])?;
        collections += 1;
    }
    let printed = lab.fetched()?;
    ensure!(printed.contains("\nfetched"), "{printed}");
    ensure!(collections > 1, "the fetch ended before a garbage collection did");
    target.run_ok(&["nix-store", "--gc"])?;
    lab.check_complete()?;
    lab.forget()?;
    lab.check_absent()
}
