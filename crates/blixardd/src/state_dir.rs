//! Refuses a change of `host.state_dir` that would leave volumes behind.

use std::path::{Path, PathBuf};
use std::{fs, io};

use blixard_storage::{DATA_DIRECTORIES, DiskCopies, DiskVolumes};

/// A symlink in the data directory to the last state directory. Without it, the two were the same.
const LINK: &str = "last-state-dir";

#[derive(Debug, thiserror::Error)]
pub(crate) enum StateDirError {
    #[error(
        "`host.state_dir` is {new}, but {data} is in {old}; set it back, or stop the VMs and move the \
         directories {all} from {old} to {new}", all = DATA_DIRECTORIES.map(|name| format!("`{name}`")).join(", "),
        old = .old.display(), new = .new.display()
    )]
    LeftBehind { data: String, old: PathBuf, new: PathBuf },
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
    let unregistered =
        before.iter().map(|(id, _)| id).find(|id| now.iter().all(|(known, _)| known != *id)).cloned();
    let volume = if is_established { None } else { unregistered };
    let volume = volume.or_else(|| DiskVolumes::new(state_dir).left_in(old));
    let has_entries = |dir: &PathBuf| fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some());
    let has_snapshots = |dir| DiskCopies::snapshot_dirs(dir).iter().any(has_entries);
    let has_left_snapshots = has_snapshots(old) && !has_snapshots(state_dir);
    let snapshot =
        (has_left_snapshots && (before.is_empty() || !is_established)).then(|| "a snapshot".to_owned());
    if let Some(data) = volume.map(|volume| format!("volume {volume}")).or(snapshot) {
        return Err(StateDirError::LeftBehind { data, old: old.to_owned(), new: state_dir.to_owned() });
    }
    recorded.map(|_| fs::remove_file(&link)).transpose()?;
    Ok(std::os::unix::fs::symlink(state_dir, link)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_of_an_absolute_path_must_move_too() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [data, second] = dirs.each_ref().map(tempfile::TempDir::path);
        let register = second.join("volumes/default/db");
        fs::create_dir_all(&register).unwrap();
        fs::write(register.join("files.json"), r#"{"image":"/tank/","kind":"local","life":1}"#).unwrap();
        fs::create_dir(data.join("places")).unwrap();
        fs::write(data.join("places/600fd9bbcd9c3ca57cc9a4a7"), "").unwrap();
        assert!(check(data, second).unwrap_err().to_string().contains("db:files"));
        fs::rename(data.join("places"), second.join("places")).unwrap();
        check(data, second).unwrap();
    }

    #[test]
    fn state_dir_changes_only_with_its_volumes() {
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let [data, second, third] = dirs.each_ref().map(tempfile::TempDir::path);
        for (dir, file, text) in [
            ("vms", "data.img", ""),
            ("shares", "files.1", ""),
            ("volumes", "files.json", r#"{"image":"files/","kind":"local","life":1}"#),
            ("volumes", "data.json", r#"{"image":"data.img","kind":"local","life":1}"#),
        ] {
            let dir = data.join(dir).join("default/db");
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join(file), text).unwrap();
        }
        check(data, data).unwrap();
        fs::create_dir_all(data.join("copies/default/db/snapshots/first.1")).unwrap();
        for (dir, left) in
            [("volumes", "db:data"), ("vms", "db:data"), ("shares", "db:files"), ("copies", "a snapshot")]
        {
            assert!(check(data, second).unwrap_err().to_string().contains(left), "{dir}");
            fs::rename(data.join(dir), second.join(dir)).unwrap();
        }
        check(data, second).unwrap();
        assert!(check(data, third).is_err());
    }
}
