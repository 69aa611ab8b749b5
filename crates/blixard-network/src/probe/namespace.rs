//! Network namespaces without a name, each with one link to the host.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Arc;

use blixard_core::ports::host_network::HostNetworkError;
use nix::sched::{CloneFlags, setns, unshare};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::command::run;

/// The kernel removes it, and its link, after the last clone and the last socket are gone.
#[derive(Clone)]
pub(super) struct Namespace(Arc<File>);

impl Namespace {
    /// Runs `ip` commands in a new namespace.
    pub(super) async fn create(commands: String) -> Result<Self, HostNetworkError> {
        let runtime = Handle::current();
        on_new_thread(move || {
            unshare(CloneFlags::CLONE_NEWNET)?;
            runtime.block_on(run("ip -batch -", &commands)).map_err(io::Error::other)?;
            Ok(Self(Arc::new(File::open("/proc/thread-self/ns/net")?)))
        })
        .await
    }

    /// Returns a socket that never blocks.
    pub(super) async fn bind(&self, address: Ipv4Addr, port: u16) -> Result<UdpSocket, HostNetworkError> {
        let namespace = self.clone();
        on_new_thread(move || {
            namespace.enter()?;
            let socket = UdpSocket::bind((address, port))?;
            socket.set_nonblocking(true)?;
            Ok(socket)
        })
        .await
    }

    /// Call it only within [`on_new_thread`].
    pub(super) fn enter(&self) -> io::Result<()> {
        Ok(setns(&*self.0, CloneFlags::CLONE_NEWNET)?)
    }
}

/// A namespace applies to a thread and its child processes, so no other work may run on that thread.
pub(super) async fn on_new_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, HostNetworkError> {
    let failed = |cause: &dyn std::fmt::Display| HostNetworkError(format!("cannot use a probe: {cause}"));
    let (result, finished) = oneshot::channel();
    std::thread::Builder::new().spawn(move || drop(result.send(work()))).map_err(|cause| failed(&cause))?;
    finished.await.map_err(|cause| failed(&cause))?.map_err(|cause| failed(&cause))
}

/// The commands that give a namespace the link `probe`, which leads to the host's `link`. It is still down.
///
/// `link` has the MAC address `mac` from the start. udev would replace a random one, at a time of its own choosing.
pub(super) fn link_commands(link: &str, mac: &str, options: &str, addresses: &[Ipv4Addr]) -> String {
    let host = std::process::id();
    let mut commands =
        format!("link add probe {options} type veth peer name {link} address {mac} {options} netns {host}\n");
    for address in addresses {
        commands += &format!("address add {address}/32 dev probe\n");
    }
    commands
}
