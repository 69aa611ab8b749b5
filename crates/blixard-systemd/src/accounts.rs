//! Accounts of vms, in the user database of systemd.
//!
//! Owns: which number is whose, by the owners of the vms' directories, and the records that tell the host of it: PID 1
//! starts no program under a user that it cannot look up. Refuses to know: which vm gets one.
//!
//! ```text
//! <state>/vms/<tenant>/<vm>          belongs to the account: that is the register
//! /run/userdb/<user>.user, .group    there while the vm may run (nss-systemd(8), systemd-userdbd.service(8))
//! /run/userdb/<uid>.user, .group     links to these
//! ```

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io::{Error, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use blixard_core::ports::BoxFuture;
use blixard_core::ports::accounts::{AccountError, Accounts};
use blixard_types::spec::{Account, OwnNumber};
use blixard_types::{Sha256Hash, VmId};
use nix::unistd::User;
use serde_json::json;

use crate::directory;

/// The name of the block's first number. Whoever looks for numbers for a container sees by it that they are taken.
const BLOCK_NAME: &str = "blixard-vms";

/// Accounts for the vms that have their directories below one. Clones share their lock.
#[derive(Debug, Clone)]
pub struct UserRecords {
    vms_dir: PathBuf,
    records: PathBuf,
    /// Gives the number of a user, as this host finds it.
    look_up: fn(&str) -> Result<Option<u32>, Error>,
    /// Two vms that start at once do not choose the same number.
    alone: Arc<Mutex<()>>,
}

impl UserRecords {
    /// Does nothing yet.
    #[must_use]
    pub fn new(vms_dir: impl Into<PathBuf>) -> Self {
        let (vms_dir, records) = (vms_dir.into(), OwnNumber::RECORDS.into());
        Self { vms_dir, records, look_up, alone: Arc::default() }
    }

    /// Whether this host finds accounts that are told in this way. The first of the block stays, and keeps the others.
    ///
    /// # Errors
    /// When no vm could get one.
    pub fn check(&self) -> Result<(), AccountError> {
        self.record(BLOCK_NAME, OwnNumber::BLOCK, Path::new("/"), "Blixard: accounts of microVMs")
    }

    /// Runs a piece of work beside the runtime, and alone.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, AccountError> + Send + 'static,
    ) -> Result<T, AccountError> {
        let own = self.clone();
        let done = tokio::task::spawn_blocking(move || {
            // Who panicked here has left nothing in it.
            let _alone = own.alone.lock().unwrap_or_else(PoisonError::into_inner);
            work(&own)
        });
        done.await.unwrap_or_else(|panic| Err(refused("work on", &self.records)(Error::other(panic))))
    }

    fn state_dir(&self, vm: &VmId) -> PathBuf {
        self.vms_dir.join(vm.tenant().as_str()).join(vm.name().as_str())
    }

    fn open_now(&self, vm: &VmId) -> Result<Account, AccountError> {
        let state_dir = self.state_dir(vm);
        let number = self.number(vm, &state_dir)?;
        let (account, uid) = (number.account(), number.uid());
        // The directory comes last of what is given away, so that one that has an owner has it with all that is in it.
        directory::hand_over(&state_dir, (uid, uid)).map_err(refused("give away", &state_dir))?;
        self.record(&account.user, uid, &state_dir, &format!("Blixard: microVM {vm}"))?;
        Ok(account)
    }

    /// The number of a vm: the one that owns its directory, or one that owns none. It begins to look at the same place
    /// on every host, so that a vm mostly has the same one everywhere.
    fn number(&self, vm: &VmId, state_dir: &Path) -> Result<OwnNumber, AccountError> {
        let taken = self.taken_beside(state_dir)?;
        let own = owner(state_dir).map_err(refused("look at", state_dir))?;
        if let Some(own) = own.filter(|own| !taken.contains(own)) {
            return Ok(own);
        }
        let Sha256Hash([high, low, ..]) = Sha256Hash::of(vm.to_string().as_bytes());
        let first = OwnNumber::after(u16::from_be_bytes([high, low]));
        let all = std::iter::successors(Some(first), |number| Some(number.next()));
        let free = all.take(OwnNumber::COUNT.into()).find(|number| !taken.contains(number));
        free.ok_or_else(|| AccountError::AllTaken { vms_dir: self.vms_dir.display().to_string() })
    }

    /// The numbers that own directories of other vms, those that are gone and have left files included.
    fn taken_beside(&self, state_dir: &Path) -> Result<BTreeSet<OwnNumber>, AccountError> {
        let mut taken = BTreeSet::new();
        for tenant in entries(&self.vms_dir)? {
            for other in entries(&tenant)?.into_iter().filter(|other| other != state_dir) {
                taken.extend(owner(&other).map_err(refused("look at", &other))?);
            }
        }
        Ok(taken)
    }

    /// Tells the host of a user and a group, and asks whether it has heard.
    fn record(&self, name: &str, uid: u32, state_dir: &Path, whose: &str) -> Result<(), AccountError> {
        let user = json!({
            "userName": name, "uid": uid, "gid": uid, "realName": whose, "homeDirectory": state_dir,
            "shell": "/usr/sbin/nologin", "locked": true,
        });
        let group = json!({ "groupName": name, "gid": uid, "description": whose });
        if !self.records.is_dir() {
            fs::create_dir_all(&self.records)
                .and_then(|()| fs::set_permissions(&self.records, Permissions::from_mode(0o755)))
                .map_err(refused("make", &self.records))?;
        }
        self.write("user", (name, uid), &user.to_string())?;
        self.write("group", (name, uid), &group.to_string())?;
        let reason = match (self.look_up)(name) {
            Ok(Some(found)) if found == uid => return Ok(()),
            Ok(Some(other)) => format!("{name} is {other}, not {uid}"),
            Ok(None) => format!("{name} is in {} and not known", self.records.display()),
            Err(error) => format!("{name}: {error}"),
        };
        Err(AccountError::NotFound { reason })
    }

    /// Writes one record, which is found by its name and by its number.
    fn write(&self, kind: &str, (name, uid): (&str, u32), text: &str) -> Result<(), AccountError> {
        let path = self.records.join(format!("{name}.{kind}"));
        // Anybody may know, whatever the daemon's umask.
        fs::write(&path, text)
            .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o644)))
            .map_err(refused("write", &path))?;
        let number = self.records.join(format!("{uid}.{kind}"));
        match symlink(format!("{name}.{kind}"), &number) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(refused("make", &number)(error)),
            _ => Ok(()),
        }
    }

    fn close_now(&self, vm: &VmId) -> Result<(), AccountError> {
        let state_dir = self.state_dir(vm);
        let Some(own) = owner(&state_dir).map_err(refused("look at", &state_dir))? else { return Ok(()) };
        let (name, uid) = (own.account().user, own.uid().to_string());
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

impl Accounts for UserRecords {
    fn open(&self, vm: VmId) -> BoxFuture<'_, Result<Account, AccountError>> {
        Box::pin(self.run(move |own| own.open_now(&vm)))
    }

    fn close(&self, vm: VmId) -> BoxFuture<'_, Result<(), AccountError>> {
        Box::pin(self.run(move |own| own.close_now(&vm)))
    }
}

fn refused(action: &'static str, path: &Path) -> impl Fn(Error) -> AccountError + use<> {
    let path = path.display().to_string();
    move |cause| AccountError::Disk { action, path: path.clone(), cause }
}

/// As PID 1 does it, by the name services of the host.
fn look_up(name: &str) -> Result<Option<u32>, Error> {
    asked_again(|| Ok(User::from_name(name)?.map(|user| user.uid.as_raw())))
}

/// On NixOS only nscd knows of records. A process that has not found it once, because it was being restarted, does not ask
/// it for the next hundred look-ups (`NSS_NSCD_RETRY` of glibc).
fn asked_again(mut ask: impl FnMut() -> Result<Option<u32>, Error>) -> Result<Option<u32>, Error> {
    for _ in 0..=100 {
        if let Some(found) = ask()? {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// The account that a directory belongs to, if it is there and a vm's own.
fn owner(path: &Path) -> Result<Option<OwnNumber>, Error> {
    match fs::symlink_metadata(path) {
        Ok(found) => Ok(OwnNumber::of_uid(found.uid())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// What is in a folder; nothing if it is none.
fn entries(dir: &Path) -> Result<Vec<PathBuf>, AccountError> {
    let listed = fs::read_dir(dir).and_then(|all| all.map(|one| Ok(one?.path())).collect());
    match listed {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(Vec::new())
        }
        listed => listed.map_err(refused("list", dir)),
    }
}

#[cfg(test)]
mod tests;
