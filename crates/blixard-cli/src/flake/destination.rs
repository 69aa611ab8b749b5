//! Keeps tokens, keys and backups out of flakes, whose files Nix copies to the store.

use std::path::Path;

use super::plain_directory::flake_around;
use crate::error::{Failure, Result};

/// Fails if `file`, which is about to get `content`, is below a flake's directory. It need not exist.
pub(crate) fn check_outside_flakes(file: Option<&Path>, content: &str) -> Result {
    let Some(file) = file else { return Ok(()) };
    let absolute = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    let existing = absolute.ancestors().find_map(|path| path.canonicalize().ok());
    let Some(flake) = existing.as_deref().and_then(flake_around) else { return Ok(()) };
    Err(Failure::refused(format!(
        "cannot write {content} to {}: it is in the flake {}, whose files Nix may copy to the store, where every user can read them",
        file.display(),
        flake.display()
    ))
    .hint("choose a file outside that directory"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_below_a_flake_is_refused_also_through_a_link() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        std::fs::create_dir(path("infra")).unwrap();
        std::fs::write(path("infra/flake.nix"), "").unwrap();
        std::os::unix::fs::symlink("infra", path("link")).unwrap();
        let is_allowed = |name| check_outside_flakes(Some(&path(name)), "a token").is_ok();
        assert_eq!(["token", "infra/../token"].map(is_allowed), [true; 2]);
        assert_eq!(["infra/token", "infra/new/token", "link/token"].map(is_allowed), [false; 3]);
    }
}
