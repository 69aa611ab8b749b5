//! Refuses a change of `host.state_dir` that would leave volumes behind.

use std::path::{Path, PathBuf};
use std::{fs, io};

use blixard_storage::DiskVolumes;

/// A symlink in the data directory to the last state directory. Without it, the two were the same.
const LINK: &str = "last-state-dir";

#[derive(Debug, thiserror::Error)]
pub(crate) enum StateDirError {
    #[error(
        "`host.state_dir` is {new}, but volume {volume} is in {old}; set it back, or stop the VMs and move the \
         directories `vms`, `volumes` and `copies` from {old} to {new}", old = .old.display(), new = .new.display()
    )]
    LeftBehind { volume: String, old: PathBuf, new: PathBuf },
    #[error("cannot record `host.state_dir` in the data directory")]
    Record(#[from] io::Error),
}

pub(crate) fn check(data_dir: &Path, state_dir: &Path) -> Result<(), StateDirError> {
    let link = data_dir.join(LINK);
    let recorded = fs::read_link(&link).ok();
    let old = recorded.as_deref().unwrap_or(data_dir);
    if old == state_dir {
        return Ok(());
    }
    let [before, now] = [old, state_dir].map(|dir| DiskVolumes::new(dir).local_volumes());
    // An earlier release may have used this directory for long, and have left outdated files in the data directory.
    let is_established = recorded.is_none() && !now.is_empty();
    if let Some((volume, _)) =
        before.iter().find(|(id, _)| !is_established && now.iter().all(|(known, _)| known != id))
    {
        return Err(StateDirError::LeftBehind {
            volume: volume.to_string(),
            old: old.to_owned(),
            new: state_dir.to_owned(),
        });
    }
    recorded.map(|_| fs::remove_file(&link)).transpose()?;
    Ok(std::os::unix::fs::symlink(state_dir, link)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_dir_changes_only_with_its_volumes() {
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let [data, second, third] = dirs.each_ref().map(tempfile::TempDir::path);
        for (dir, file, text) in [
            ("vms", "data.img", ""),
            ("volumes", "data.json", r#"{"image":"data.img","kind":"local","life":1}"#),
        ] {
            let dir = data.join(dir).join("default/db");
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join(file), text).unwrap();
        }
        check(data, data).unwrap();
        for dir in ["vms", "volumes"] {
            assert!(check(data, second).unwrap_err().to_string().contains("default/db:data"));
            fs::rename(data.join(dir), second.join(dir)).unwrap();
        }
        check(data, second).unwrap();
        assert!(check(data, third).is_err());
    }
}
