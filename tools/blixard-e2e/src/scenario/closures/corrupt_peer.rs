//! A peer that sends corrupt data is reported and dropped. None of its data is registered, and another peer is used.

use anyhow::{Context as _, ensure};

use super::{ClosureSize, Lab};
use crate::scenario::Context;

/// Each `--lie` mode, and a word that its error must contain.
const LIES: [(&str, &str); 14] = [
    ("flip", ""),
    ("truncate", ""),
    ("longer", ""),
    ("extra-path", "manifest"),
    ("wrong-hash", "manifest"),
    ("path-outside", "manifest"),
    ("through-link", "sorted"),
    ("huge-length", ""),
    ("huge-name", ""),
    ("dot-dot", "name"),
    ("slash", "name"),
    ("nul", "name"),
    ("other-path", ""),
    ("unasked", "out of order"),
];

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let lab = Lab::start(context, 2, &ClosureSize { paths: 12, bytes: 4 << 20 })?;
    let (source, target) = (lab.source(0)?, lab.target()?);
    let honest = Lab::serve(source, 7000, "")?;
    let etc = target.shell("find /etc /root | sort | sha256sum")?;
    for (number, (lie, word)) in (7001..).zip(LIES) {
        let liar = Lab::serve(source, number, &format!("--lie {lie}"))?;
        let alone = lab.fetch(&[&liar], "")?;
        let printed = alone.unexpected("accepted corrupt data");
        ensure!(!alone.status.success(), "{lie}: {printed}");
        ensure!(
            alone.stdout.contains("node 1: the peer sent invalid data"),
            "{lie}: the peer is not named: {printed}"
        );
        ensure!(alone.stdout.contains(word), "{lie}: wrong reason: {printed}");
        lab.check_absent().with_context(|| format!("after {lie}"))?;

        // Pause the honest peer, or it could send everything before the corrupt one is used.
        super::signal(source, "lab-7000", "STOP")?;
        lab.start_fetch(&[&liar, &honest], "")?;
        lab.await_line("the corrupt peer to be reported", |line| line.contains("sent invalid data"))
            .context(lie)?;
        super::signal(source, "lab-7000", "CONT")?;
        let printed = lab.fetched()?;
        ensure!(printed.contains("\nfetched"), "{lie}: the fetch from the honest peer failed: {printed}");
        lab.check_complete().with_context(|| format!("after {lie} with an honest peer"))?;
        lab.forget()?;
        source.run_ok(&["systemctl", "stop", &format!("lab-{number}")])?;
    }
    ensure!(
        target.shell("find /etc /root | sort | sha256sum")? == etc,
        "something was written outside of the store"
    );
    Ok(())
}
