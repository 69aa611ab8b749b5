//! Per-VM accounts in systemd's user database.
//!
//! The owner of a VM's state directory records its UID. A user record makes that UID resolvable, because PID 1 cannot
//! start a program as an unknown user.
//!
//! ```text
//! <state>/vms/<tenant>/<vm>          owned by the account; the persistent record of its UID
//! /run/userdb/<user>.user, .group    present while the VM may run (nss-systemd(8), systemd-userdbd.service(8))
//! /run/userdb/<uid>.user, .group     symlinks to the above
//! ```

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io::{Error, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::accounts::{AccountError, Accounts};
use blixard_model::definition::{Account, OwnNumber};
use blixard_model::{Sha256Hash, VmId};
use nix::unistd::User;
use parking_lot::Mutex;
use serde_json::json;

use super::directory;

/// User name of the first UID in the range for VM accounts. Tools that allocate UIDs for containers then see the range
/// as taken.
const BLOCK_NAME: &str = "blixard-vms";

/// Manages the Unix accounts of the VMs below one state directory. Clones share a lock.
#[derive(Debug, Clone)]
pub struct UserRecords {
    vms_dir: PathBuf,
    records: PathBuf,
    /// Resolves a user name to its UID on this host.
    look_up: fn(&str) -> Result<Option<u32>, Error>,
    /// Prevents two VMs that start concurrently from choosing the same UID.
    allocation: Arc<Mutex<()>>,
}

impl UserRecords {
    /// Creates the manager of the VMs' Unix accounts, without any I/O.
    pub fn new(vms_dir: impl Into<PathBuf>) -> Self {
        let (vms_dir, records) = (vms_dir.into(), OwnNumber::RECORDS.into());
        Self { vms_dir, records, look_up, allocation: Arc::default() }
    }

    /// Checks that this host resolves systemd user records. The test record, for the first UID of the VM accounts'
    /// range, is left in place to reserve that range.
    pub fn check(&self) -> Result<(), AccountError> {
        self.record(BLOCK_NAME, OwnNumber::BLOCK, Path::new("/"), "Blixard VM accounts")
    }

    /// The account that runs restic. Its UID is the same on every node, and no VM has it.
    pub const BACKUP_USER: &str = "blixard-backup";

    /// Adds the record of [`Self::BACKUP_USER`].
    pub fn add_backup_account(&self) -> Result<(), AccountError> {
        let uid = OwnNumber::BLOCK + u32::from(OwnNumber::COUNT) + 1;
        self.record(Self::BACKUP_USER, uid, Path::new("/"), "Blixard backups")
    }

    /// Runs `work` on a blocking thread while holding the lock that serialises UID allocation.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, AccountError> + Send + 'static,
    ) -> Result<T, AccountError> {
        let accounts = self.clone();
        let done = tokio::task::spawn_blocking(move || {
            let _guard = accounts.allocation.lock();
            work(&accounts)
        });
        done.await.unwrap_or_else(|panic| Err(refused("update", &self.records)(Error::other(panic))))
    }

    fn state_dir(&self, vm: &VmId) -> PathBuf {
        self.vms_dir.join(vm.tenant().as_str()).join(vm.name().as_str())
    }

    fn open_now(&self, vm: &VmId) -> Result<Account, AccountError> {
        let state_dir = self.state_dir(vm);
        let number = self.number(vm, &state_dir)?;
        let (account, uid) = (number.account(), number.uid());
        // The state directory itself is chowned last. If it already has the right owner, so does everything in it.
        directory::hand_over(&state_dir, (uid, uid)).map_err(refused("change the owner of", &state_dir))?;
        self.record(&account.user, uid, &state_dir, &format!("Blixard VM {vm}"))?;
        Ok(account)
    }

    /// Returns the UID that owns the VM's directory, or else an unused one. The search starts at a hash of the VM's ID,
    /// so a VM usually has the same UID on every host.
    fn number(&self, vm: &VmId, state_dir: &Path) -> Result<OwnNumber, AccountError> {
        let taken = self.uids_of_other_vms(state_dir)?;
        let current = owner(state_dir).map_err(refused("inspect", state_dir))?;
        if let Some(number) = current.filter(|number| !taken.contains(number)) {
            return Ok(number);
        }
        let Sha256Hash([high, low, ..]) = Sha256Hash::of(vm.to_string().as_bytes());
        let first = OwnNumber::after(u16::from_be_bytes([high, low]));
        let all = std::iter::successors(Some(first), |number| Some(number.next()));
        let free = all.take(OwnNumber::COUNT.into()).find(|number| !taken.contains(number));
        free.ok_or_else(|| AccountError::AllTaken { vms_dir: self.vms_dir.display().to_string() })
    }

    /// Returns the UIDs that own other VMs' directories, including those left by deleted VMs.
    fn uids_of_other_vms(&self, state_dir: &Path) -> Result<BTreeSet<OwnNumber>, AccountError> {
        let mut taken = BTreeSet::new();
        for tenant in entries(&self.vms_dir)? {
            for other in entries(&tenant)?.into_iter().filter(|other| other != state_dir) {
                taken.extend(owner(&other).map_err(refused("inspect", &other))?);
            }
        }
        Ok(taken)
    }

    /// Writes a user and a group record, and checks that the host resolves the user.
    fn record(&self, name: &str, uid: u32, state_dir: &Path, description: &str) -> Result<(), AccountError> {
        let user = json!({
            "userName": name, "uid": uid, "gid": uid, "realName": description, "homeDirectory": state_dir,
            "shell": "/usr/sbin/nologin", "locked": true,
        });
        let group = json!({ "groupName": name, "gid": uid, "description": description });
        if !self.records.is_dir() {
            fs::create_dir_all(&self.records)
                .and_then(|()| fs::set_permissions(&self.records, Permissions::from_mode(0o755)))
                .map_err(refused("create", &self.records))?;
        }
        self.write("user", name, uid, &user.to_string())?;
        self.write("group", name, uid, &group.to_string())?;
        let reason = match (self.look_up)(name) {
            Ok(Some(found)) if found == uid => return Ok(()),
            Ok(Some(other)) => format!("{name} has UID {other}, expected {uid}"),
            Ok(None) => format!("{name} is in {} but does not resolve", self.records.display()),
            Err(error) => format!("{name}: {error}"),
        };
        Err(AccountError::NotFound { reason })
    }

    /// Writes one user or group record under its name, and links it under its UID or GID.
    fn write(&self, kind: &str, name: &str, uid: u32, text: &str) -> Result<(), AccountError> {
        let path = self.records.join(format!("{name}.{kind}"));
        // Make the user or group record world-readable, regardless of the daemon's umask.
        fs::write(&path, text)
            .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o644)))
            .map_err(refused("write", &path))?;
        let number = self.records.join(format!("{uid}.{kind}"));
        match symlink(format!("{name}.{kind}"), &number) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(refused("create", &number)(error)),
            _ => Ok(()),
        }
    }

    fn close_now(&self, vm: &VmId) -> Result<(), AccountError> {
        let state_dir = self.state_dir(vm);
        let Some(number) = owner(&state_dir).map_err(refused("inspect", &state_dir))? else { return Ok(()) };
        let name = number.account().user;
        let uid = number.uid().to_string();
        for name in [uid, name] {
            for kind in ["user", "group"] {
                let path = self.records.join(format!("{name}.{kind}"));
                match fs::remove_file(&path) {
                    Err(error) if error.kind() != ErrorKind::NotFound => {
                        return Err(refused("remove", &path)(error));
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }
}

#[async_trait]
impl Accounts for UserRecords {
    async fn open(&self, vm: VmId) -> Result<Account, AccountError> {
        self.run(move |accounts| accounts.open_now(&vm)).await
    }

    async fn close(&self, vm: VmId) -> Result<(), AccountError> {
        self.run(move |accounts| accounts.close_now(&vm)).await
    }
}

fn refused(action: &'static str, path: &Path) -> impl Fn(Error) -> AccountError + use<> {
    let path = path.display().to_string();
    move |cause| AccountError::Disk { action, path: path.clone(), cause }
}

/// Resolves a user through the host's name services, as PID 1 does.
fn look_up(name: &str) -> Result<Option<u32>, Error> {
    retry_lookup(|| Ok(User::from_name(name)?.map(|user| user.uid.as_raw())))
}

/// Retries a user lookup. On NixOS, only nscd resolves user records. After failing to reach it once, for example during
/// a restart, glibc skips it for the next 100 lookups (`NSS_NSCD_RETRY`).
fn retry_lookup(mut ask: impl FnMut() -> Result<Option<u32>, Error>) -> Result<Option<u32>, Error> {
    for _ in 0..=100 {
        if let Some(found) = ask()? {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// Returns the directory's owner, if it exists and belongs to a per-VM account.
fn owner(path: &Path) -> Result<Option<OwnNumber>, Error> {
    match fs::symlink_metadata(path) {
        Ok(found) => Ok(OwnNumber::of_uid(found.uid())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Lists a directory. Empty if it is missing or not a directory.
fn entries(dir: &Path) -> Result<Vec<PathBuf>, AccountError> {
    let listed = fs::read_dir(dir).and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
    match listed {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(Vec::new())
        }
        listed => listed.map_err(refused("list", dir)),
    }
}

#[cfg(test)]
mod tests;
