//! Checks with buf that the proto files compile, and that they break the API of no release.
//!
//! The build uses protox, which accepts some files that protoc and buf reject.

use blixard_e2e::{Workspace, release};

use super::linters::run;

pub(super) fn check(workspace: &Workspace) -> anyhow::Result<()> {
    run(workspace, "buf", &["build", "proto"])?;
    for commit in release::COMMITS {
        // The descriptors are committed, because a shallow clone lacks the releases.
        let baseline = format!("checks/api/{commit:.8}.binpb");
        println!("buf: comparing with {baseline}");
        run(workspace, "buf", &["breaking", "proto", "--against", &baseline])?;
    }
    Ok(())
}
