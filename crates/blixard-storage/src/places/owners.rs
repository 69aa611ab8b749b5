//! Gives a 9p share to its VM's account, under which the hypervisor serves it. This runs confined.
//!
//! A VM's account can change, and each start repeats this, so files may pass freely between such accounts. Any other owner
//! is the guest's data, as from virtiofs, and nothing could bring it back.

use std::collections::BTreeSet;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;

use blixard_model::definition::OwnNumber;
use serde::{Deserialize, Serialize};

use super::listing::{FileError, below, list};

/// What happens to a file that belongs to no VM's account.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum OtherOwners {
    /// The share is a new copy of an import.
    Replace,
    /// Nothing is changed.
    Refuse,
    /// The directory is the administrator's.
    Keep,
}

pub(super) fn chown(
    share: &Path,
    (user, group): (u32, u32),
    others: OtherOwners,
    preserved: &BTreeSet<String>,
) -> Result<(), FileError> {
    let is_account = |owner: u32| owner == user || OwnNumber::of_uid(owner).is_some();
    let listing = list(share, preserved)?;
    if others == OtherOwners::Refuse
        && let Some((path, item)) = listing.iter().find(|(_, item)| !is_account(item.owner))
    {
        let problem = format!(
            "belongs to user {}, and 9p would give every file to the VM's account; set `protocol = \"virtiofs\"`, or \
             run `chown -hR {user}:{group}` on the share to discard the owners",
            item.owner
        );
        return Err(FileError::new(path, problem));
    }
    let top = share.symlink_metadata().map_err(FileError::of("read", b""))?.uid();
    // The top comes last, because its owner shows that the work is done.
    let all = listing.iter().map(|(path, item)| (path.as_slice(), item.owner)).chain([(b"".as_slice(), top)]);
    for (path, owner) in all {
        if others != OtherOwners::Keep || owner != user && is_account(owner) {
            lchown(below(share, path), Some(user), Some(group))
                .map_err(FileError::of("given to the VM's account", path))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn guest_owners_are_never_rewritten() {
        let [earlier, account] = [6, 7].map(|number| OwnNumber::after(number).uid());
        let dir = tempfile::tempdir().unwrap();
        let files = [("copied", earlier), ("postgresql", 71)].map(|(name, owner)| {
            let path = dir.path().join(name);
            std::fs::write(&path, "").and_then(|()| lchown(&path, Some(owner), None)).unwrap();
            path
        });
        let owners = |others| {
            let result = chown(dir.path(), (account, account), others, &BTreeSet::new());
            (result.is_ok(), files.each_ref().map(|path| path.metadata().unwrap().uid()))
        };
        assert_eq!(owners(OtherOwners::Refuse), (false, [earlier, 71]));
        assert_eq!(owners(OtherOwners::Keep), (true, [account, 71]));
        assert_eq!(owners(OtherOwners::Replace), (true, [account, account]));
    }
}
