//! Checks with buf that the proto files compile, and that they break the last release's API only as listed.
//!
//! The build uses protox, which accepts some files that protoc and buf reject.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context as _, ensure};
use blixard_e2e::{Workspace, release};
use serde::Deserialize;

use super::linters::{output, run};

const ACCEPTED: &str = "checks/api/removed.txt";

#[derive(Deserialize)]
struct Breakage {
    message: String,
}

pub(super) fn check(workspace: &Workspace) -> anyhow::Result<()> {
    run(workspace, "buf", &["build", "proto"])?;
    // The descriptors are committed, because a shallow clone lacks the release.
    let [last, ..] = release::COMMITS;
    let baseline = format!("checks/api/{last:.8}.binpb");
    println!("buf: comparing with {baseline}");
    let compared =
        output(workspace, "buf", &["breaking", "proto", "--against", &baseline, "--error-format=json"])?;
    // buf exits with 100 if it has found a breaking change.
    ensure!(
        matches!(compared.status.code(), Some(0 | 100)),
        "buf failed: {}",
        String::from_utf8_lossy(&compared.stderr)
    );
    let breakages = serde_json::Deserializer::from_slice(&compared.stdout).into_iter::<Breakage>();
    let found: BTreeSet<_> =
        breakages.map(|breakage| Ok(breakage?.message)).collect::<anyhow::Result<_>>()?;
    let text = fs::read_to_string(workspace.root().join(ACCEPTED))
        .with_context(|| format!("cannot read {ACCEPTED}"))?;
    let accepted: BTreeSet<_> = text.lines().map(str::to_owned).collect();
    let differences: Vec<_> = found.symmetric_difference(&accepted).map(String::as_str).collect();
    ensure!(
        differences.is_empty(),
        "the breaking changes differ from {ACCEPTED}:\n{}",
        differences.join("\n")
    );
    Ok(())
}
