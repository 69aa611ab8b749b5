//! `package`: the Debian package.

use std::process::ExitCode;

use blixard_e2e::Workspace;
use blixard_e2e::package::{self, Profile};

use crate::step;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Package the debug build instead of the release build
    #[arg(long)]
    debug: bool,
}

/// Compiles the programs and packages them. The last line of the output is the path of the package.
pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let workspace = Workspace::here()?;
    let profile = if arguments.debug {
        step::build_blixard(&workspace)?;
        Profile::Debug
    } else {
        step::build_release(&workspace)?;
        Profile::Release
    };
    let file = step::step("cargo deb", || package::build(&workspace, profile, &mut step::say))?;
    println!("{}", file.display());
    Ok(ExitCode::SUCCESS)
}
