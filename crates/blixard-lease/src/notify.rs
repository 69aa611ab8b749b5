//! Sends status notifications to systemd (sd_notify(3)). If one is lost, systemd's timeouts apply.

use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};

/// systemd's notification socket, if systemd started this process.
pub(crate) fn systemd() -> Option<PathBuf> {
    std::env::var_os("NOTIFY_SOCKET").map(PathBuf::from)
}

/// Sends a notification to systemd without blocking, because the watchdog must keep running when PID 1 hangs. Returns
/// `false` if the send failed, and `true` if it succeeded or there is no socket.
pub(crate) fn try_notify(systemd: Option<&Path>, what: &str) -> bool {
    let Some(path) = systemd else { return true };
    let send = |address: SocketAddr| {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        socket.send_to_addr(what.as_bytes(), &address)
    };
    address_of(path).and_then(send).is_ok()
}

/// Sends a notification to systemd, blocking if necessary. Meant for services that nothing uses until systemd has
/// received the notification.
pub(crate) fn notify_blocking(what: &str) {
    let Some(path) = systemd() else { return };
    let send = |address: SocketAddr| UnixDatagram::unbound()?.send_to_addr(what.as_bytes(), &address);
    drop(address_of(&path).and_then(send));
}

fn address_of(path: &Path) -> io::Result<SocketAddr> {
    match path.to_string_lossy().strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(path),
    }
}
