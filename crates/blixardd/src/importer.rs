//! The importer: a separate process that runs as root to import paths into the Nix store.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use blixard_closure::{ImporterCommand, ImporterOptions, isolate, run_importer};
use clap::Args;

use crate::{exit_code, fail};

#[derive(Debug, Args)]
pub(crate) struct ImportArguments {
    /// Path of `nix-store`
    #[arg(long, default_value = "nix-store")]
    nix_store: PathBuf,
    /// Path of `nix-daemon`
    #[arg(long, default_value = "nix-daemon")]
    nix_daemon: PathBuf,
}

/// The command that starts the process that imports paths into the Nix store, given the daemon's own program and
/// `nix.store_command`.
pub(crate) fn command(blixardd: PathBuf, nix_store: &Path) -> ImporterCommand {
    let mut argv = vec![blixardd.into(), "import".into(), "--nix-store".into(), nix_store.into()];
    // Look for `nix-daemon` beside `nix-store`, because Nix's installer puts both in a directory outside the daemon's
    // `PATH`. If `nix-daemon` is not there, `PATH` is searched.
    let nix_daemon = nix_store.with_file_name("nix-daemon");
    if nix_daemon.is_absolute() && nix_daemon.exists() {
        argv.extend(["--nix-daemon".into(), nix_daemon.into()]);
    }
    ImporterCommand(argv)
}

pub(crate) fn main(arguments: &ImportArguments) -> ExitCode {
    if let Err(error) = isolate() {
        return fail(&error, 1);
    }
    let ImportArguments { nix_store, nix_daemon } = arguments;
    let options = ImporterOptions { nix_store: nix_store.clone(), nix_daemon: nix_daemon.clone() };
    exit_code(run_importer(&options, std::io::stdin().lock(), std::io::stdout().lock()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nix_daemon_for(nix_store: &Path) -> Option<PathBuf> {
        let ImporterCommand(argv) = command("blixardd".into(), nix_store);
        argv.into_iter().skip_while(|word| word != "--nix-daemon").nth(1).map(PathBuf::from)
    }

    #[test]
    fn nix_daemon_is_found_next_to_nix_store() {
        let directory = tempfile::tempdir().unwrap();
        let nix_daemon = directory.path().join("nix-daemon");
        std::fs::write(&nix_daemon, "").unwrap();
        assert_eq!(nix_daemon_for(&directory.path().join("nix-store")), Some(nix_daemon));
    }

    #[test]
    fn nix_daemon_is_otherwise_searched_in_path() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(nix_daemon_for(&directory.path().join("nix-store")), None);
        assert_eq!(nix_daemon_for(Path::new("nix-store")), None);
    }
}
