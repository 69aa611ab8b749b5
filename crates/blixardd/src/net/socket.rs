//! The Unix socket for local callers, and its access control.
//!
//! The file mode (0660, root and one group) keeps other users out. The caller's credentials are checked as well, so
//! that a changed mode grants no access.

use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::{fs, io};

use blixard_api::hint::with_hint;
use blixard_server::{LocalLogin, LocalUser};
use tokio::net::UnixListener;
use tokio::net::unix::UCred;
use tonic::transport::server::UdsConnectInfo;
use tonic::{Request, Status};

use crate::file::ignore_missing;

const GROUPS_FILE: &str = "/etc/group";
const ACCOUNTS_FILE: &str = "/etc/passwd";

#[derive(Debug, thiserror::Error)]
pub(crate) enum SocketError {
    #[error("another daemon is already listening on {}", .0.display())]
    InUse(PathBuf),
    /// `step` is the file operation that failed, as a verb phrase.
    #[error("cannot {step} the socket {}", .path.display())]
    Step { step: &'static str, path: PathBuf, source: io::Error },
}

/// The group that may use the daemon's Unix socket in addition to root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SocketAccess {
    group: Option<u32>,
}

/// Listens on the socket, for root and the members of a group.
pub(crate) fn listen(path: &Path, group: &str) -> Result<(UnixListener, SocketAccess), SocketError> {
    let step = |step| move |source| SocketError::Step { step, path: path.to_owned(), source };
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).map_err(step("create the directory of"))?;
    }
    if UnixStream::connect(path).is_ok() {
        return Err(SocketError::InUse(path.to_owned()));
    }
    ignore_missing(fs::remove_file(path)).map_err(step("replace"))?;
    // Between bind and chmod only root can connect: that takes write permission, which a umask of 022
    // or stricter gives to the owner alone.
    let listener = UnixListener::bind(path).map_err(step("bind"))?;
    let gid = group_id(&fs::read_to_string(GROUPS_FILE).unwrap_or_default(), group);
    let mode = if gid.is_some() {
        std::os::unix::fs::chown(path, None, gid).map_err(step("set the group of"))?;
        0o660
    } else {
        tracing::warn!(group, "the group in `api.group` does not exist; only root can use the socket");
        0o600
    };
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).map_err(step("set the mode of"))?;
    Ok((listener, SocketAccess { group: gid }))
}

fn group_id(groups: &str, name: &str) -> Option<u32> {
    groups.lines().find_map(|line| {
        let mut fields = line.split(':');
        let found = fields.next() == Some(name);
        found.then(|| fields.nth(1)?.parse().ok()).flatten()
    })
}

/// The name of the account with this uid.
fn account_name(accounts: &str, uid: u32) -> Option<&str> {
    accounts.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)?.parse() == Ok(uid)).then_some(name)
    })
}

fn login(uid: u32) -> Option<String> {
    if uid == 0 {
        return Some("root".to_owned());
    }
    account_name(&fs::read_to_string(ACCOUNTS_FILE).ok()?, uid).map(str::to_owned)
}

fn caller<T>(request: &Request<T>) -> Result<UCred, Status> {
    let credentials = request.extensions().get::<UdsConnectInfo>().and_then(|info| info.peer_cred);
    credentials.ok_or_else(|| Status::unauthenticated("cannot determine the caller's credentials"))
}

impl SocketAccess {
    /// Admits root and members of the group, and adds the caller's uid and account name to the request.
    pub(crate) fn admit(self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let caller = caller(&request)?;
        request.extensions_mut().insert(LocalUser(caller.uid()));
        let is_member = |group| caller.gid() == group || has_supplementary_group(caller.pid(), group);
        if caller.uid() == 0 || self.group.is_some_and(is_member) {
            if let Some(login) = login(caller.uid()) {
                request.extensions_mut().insert(LocalLogin(login));
            }
            return Ok(request);
        }
        let status = Status::permission_denied("the caller is neither root nor in the daemon's group");
        Err(with_hint(status, "run the command as root, or join the group `blixard` and log in again"))
    }
}

/// Rejects all callers except root. It protects the internal services that host agents call on the local socket.
pub(crate) fn admit_root(request: Request<()>) -> Result<Request<()>, Status> {
    match caller(&request)?.uid() {
        0 => Ok(request),
        _ => Err(Status::permission_denied("only root may call this internal service")),
    }
}

/// Whether the process `pid` has `group` among its supplementary groups.
fn has_supplementary_group(pid: Option<i32>, group: u32) -> bool {
    let status = pid.and_then(|pid| fs::read_to_string(format!("/proc/{pid}/status")).ok());
    status.is_some_and(|status| has_group(&status, group))
}

fn has_group(status: &str, group: u32) -> bool {
    let groups = status.lines().find_map(|line| line.strip_prefix("Groups:")).unwrap_or_default();
    groups.split_whitespace().any(|gid| gid.parse() == Ok(group))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn group_lookup_matches_whole_name() {
        let groups = "root:x:0:\nblixard-x:x:7:\nblixard:x:997:alice,bob\n";
        assert_eq!(group_id(groups, "blixard"), Some(997));
        assert_eq!(group_id(groups, "blix"), None);
        assert_eq!(group_id("blixard", "blixard"), None);
    }

    #[test]
    fn account_is_found_by_uid_not_gid() {
        let accounts = "broken\nalice:x:1000:100::/home/alice:/bin/sh\nbob:x:100:1000::/:/bin/sh\n";
        let names = [1000, 100, 10].map(|uid| account_name(accounts, uid));
        assert_eq!(names, [Some("alice"), Some("bob"), None]);
    }

    #[test]
    fn supplementary_groups_are_parsed_from_status() {
        let status = "Name:\tblixard\nUid:\t1000\t1000\nGroups:\t27 997 1000 \n";
        assert!(has_group(status, 997) && !has_group(status, 99) && !has_group("", 997));
    }

    #[tokio::test]
    async fn only_stale_socket_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("run/blixardd.sock");
        let (listener, access) = listen(&path, "no-such-group").unwrap();
        assert_eq!(access, SocketAccess { group: None });
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_matches!(listen(&path, "no-such-group"), Err(SocketError::InUse(_)));
        drop(listener);
        listen(&path, "no-such-group").unwrap();
    }
}
