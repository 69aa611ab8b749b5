//! Lists and deletes the private nodes of this user, also those whose flake has moved or is gone.

use std::ffi::OsString;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use crate::error::{Error, Result, print_status};
use crate::home::{FLAKE_FILE, Home};
use crate::{machine, program};

/// The directory of a node's flake. `None` if the node has last run before that was recorded.
fn flake_of(state: &Path) -> Option<PathBuf> {
    Some(OsString::from_vec(fs::read(state.join(FLAKE_FILE)).ok()?).into())
}

fn describe(state: &Path) -> String {
    let Some(flake) = flake_of(state) else { return "an unknown directory".to_owned() };
    let remark = if flake.join("flake.nix").exists() { "" } else { ", which no longer has a flake" };
    format!("{}{remark}", flake.to_string_lossy().escape_debug())
}

fn states(home: &Home) -> Vec<PathBuf> {
    let entries = home.state.parent().and_then(|parent| fs::read_dir(parent).ok());
    let mut states: Vec<_> = entries.into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    states.retain(|state| state.is_dir());
    states.sort();
    states
}

pub(crate) fn list(home: &Home) -> Result {
    let states = states(home);
    if states.is_empty() {
        print_status("there is no private node");
    }
    for state in states {
        let name = state.file_name().unwrap_or_default();
        writeln!(io::stdout(), "{:25}  {}", name.display(), describe(&state))
            .map_err(Error::file("write to", Path::new("standard output")))?;
    }
    Ok(())
}

/// Deletes the node with this name from the list, or else that of `home`.
pub(crate) async fn reset(home: &Home, name: Option<&str>, is_confirmed: bool) -> Result {
    let wanted = name.map(OsString::from).or_else(|| home.state.file_name().map(OsString::from));
    let state = states(home).into_iter().find(|state| state.file_name() == wanted.as_deref());
    let state = state.ok_or(Error::NoSuchNode)?;
    let _lock = crate::home::lock(&state)?;
    if !is_confirmed {
        return Err(Error::Unconfirmed { flake: describe(&state), state });
    }
    machine::check_namespaces().await?;
    // Some of the files belong to subordinate IDs, so only the root of a namespace can delete them.
    let mut remove = machine::as_root();
    remove.args(["rm", "--recursive", "--force", "--one-file-system", "--"]).arg(&state);
    program::output(&mut remove).await.map_err(program::failed("rm"))?;
    print_status(&format!("deleted {}", state.display()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::Machine;

    fn home(machine: &Machine, name: &str) -> Home {
        let state = machine.path("nodes").join(name);
        Home { state, runtime: machine.path("runtime"), credentials: machine.path("credentials") }
    }

    fn removal(home: &Home) -> String {
        format!(
            "--map-root-user --map-auto rm --recursive --force --one-file-system -- {}",
            home.state.display()
        )
    }

    #[tokio::test]
    async fn reset_names_the_flake_and_needs_a_confirmation() {
        let machine = Machine::new();
        let home = home(&machine, "shop");
        drop(home.claim(&machine.path("flake")).unwrap());
        let report = reset(&home, None, false).await.unwrap_err().report();
        assert!(report.contains(&machine.text("flake")) && report.contains("`--confirm`"), "{report}");
        assert_eq!(machine.calls("unshare"), [""; 0]);
        reset(&home, None, true).await.unwrap();
        assert_eq!(machine.calls("unshare").pop().unwrap(), removal(&home));
    }

    #[tokio::test]
    async fn node_of_a_renamed_directory_is_deleted_by_its_name() {
        let machine = Machine::new();
        let old = home(&machine, "old");
        drop(old.claim(&machine.path("gone")).unwrap());
        let new = home(&machine, "new");
        assert!(describe(&states(&new)[0]).ends_with("gone, which no longer has a flake"));
        for name in [None, Some(".."), Some("old.lock")] {
            let report = reset(&new, name, true).await.unwrap_err().report();
            assert!(report.contains("--list"), "{report}");
        }
        reset(&new, Some("old"), true).await.unwrap();
        assert_eq!(machine.calls("unshare").pop().unwrap(), removal(&old));
    }

    #[tokio::test]
    async fn running_node_cannot_be_reset() {
        let machine = Machine::new();
        let home = home(&machine, "shop");
        let _running = home.claim(&machine.path("flake")).unwrap();
        let report = reset(&home, None, true).await.unwrap_err().report();
        assert!(report.contains("is running\nhint: stop the other `nix run .#dev`"), "{report}");
        assert_eq!(machine.calls("unshare"), [""; 0]);
    }
}
