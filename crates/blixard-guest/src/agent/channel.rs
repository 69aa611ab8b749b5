//! Waits for the host on a virtio-serial port, on vsock, or on a Unix socket.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use blixard_guest::wire::VSOCK_PORT;
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::UnixListener;

use super::descriptor::Descriptor;
use super::serve_connection;
use super::systemd::Systemd;

const SERIAL_PORT_NAME: &str = "blixard.agent";
const RETRY_DELAY: Duration = Duration::from_millis(200);
const VSOCK_HOST: u32 = 2;
const VSOCK_ANY: u32 = u32::MAX;

pub(crate) enum Channel {
    Serial,
    Vsock,
    /// For tests that run the agent without a guest.
    Socket(PathBuf),
}

/// Serves one connection of the host after another. Their errors are not logged, because the host reconnects.
pub(crate) async fn serve(channel: Channel, ignores_systemd: bool) -> io::Result<Infallible> {
    let systemd = Arc::new(Systemd::new(ignores_systemd));
    match channel {
        Channel::Serial => serial(&systemd).await,
        Channel::Vsock => vsock(&systemd).await,
        Channel::Socket(path) => socket(&path, &systemd).await,
    }
}

async fn serial(systemd: &Arc<Systemd>) -> io::Result<Infallible> {
    let port = loop {
        match find_serial_port() {
            Some(path) => break File::options().read(true).write(true).open(path)?,
            None => tokio::time::sleep(RETRY_DELAY).await,
        }
    };
    rustix::io::ioctl_fionbio(&port, true)?;
    loop {
        // A host that still uses an earlier connection takes this for an invalid HTTP/2 frame, and reconnects at once.
        let _ = (&port).write(&[0xff; 16]);
        // The port stays open, because closing it would discard a greeting that has already arrived.
        let _ = serve_connection(Descriptor::new(port.try_clone()?)?, systemd).await;
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Finds the port in sysfs, because the agent starts before udev has created /dev/virtio-ports.
fn find_serial_port() -> Option<PathBuf> {
    let is_ours = |port: &std::fs::DirEntry| {
        std::fs::read_to_string(port.path().join("name"))
            .is_ok_and(|name| name.trim_end() == SERIAL_PORT_NAME)
    };
    let port = std::fs::read_dir("/sys/class/virtio-ports").ok()?.flatten().find(is_ours)?;
    Some(Path::new("/dev").join(port.file_name())).filter(|device| device.exists())
}

#[allow(
    deprecated,
    reason = "the replacement is unsafe, and this use is sound because the descriptor is owned"
)]
async fn vsock(systemd: &Arc<Systemd>) -> io::Result<Infallible> {
    let listener = Socket::new(Domain::VSOCK, Type::STREAM, None)?;
    listener.bind(&SockAddr::vsock(VSOCK_ANY, VSOCK_PORT))?;
    listener.listen(8)?;
    listener.set_nonblocking(true)?;
    let listener = AsyncFd::new(listener)?;
    loop {
        let (connection, peer) = listener.async_io(Interest::READABLE, Socket::accept).await?;
        // Any process in the guest can connect through vsock's loopback, and must not get a root shell.
        if peer.as_vsock_address().is_some_and(|(cid, _)| cid == VSOCK_HOST) {
            let _ = serve_connection(Descriptor::new(connection)?, systemd).await;
        }
    }
}

async fn socket(path: &Path, systemd: &Arc<Systemd>) -> io::Result<Infallible> {
    let _ = std::fs::remove_file(path);
    let listener = UnixListener::bind(path)?;
    loop {
        let _ = serve_connection(listener.accept().await?.0, systemd).await;
    }
}
