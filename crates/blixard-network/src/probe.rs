//! Tests with packets whether other programs' rules block the guests. Only [`PeerProbe`]'s packets leave the host.
//!
//! Sockets stand in for guests and for other machines. Each is in a network namespace that lasts as long as its sockets.

mod crossing;
mod forwarding;
mod peer;

use std::net::{Ipv4Addr, UdpSocket};

use blixard_core::ports::host_network::HostNetworkError;
use nix::sched::{CloneFlags, unshare};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::command::run;
pub(crate) use crossing::{Blocked, DUMMY_ADDRESS};
pub(crate) use forwarding::{Forwarding, ForwardingProbe};
pub(crate) use peer::PeerProbe;

/// Other machines can send to a probe's socket, so a flood must not keep the daemon reading.
const READ_MAX: usize = 64;

/// Empties a socket's queue, and returns whether it had a packet.
fn has_received(socket: &UdpSocket) -> bool {
    std::iter::from_fn(|| socket.recv(&mut [0]).ok()).take(READ_MAX).count() > 0
}

/// The commands that give a namespace its only link, which leads to the host's `link`.
fn link_commands(link: &str, options: &str, address: Ipv4Addr) -> String {
    format!(
        "link add probe {options} type veth peer name {link} {options} netns {}\n\
         address add {address}/32 dev probe\nlink set probe up\n",
        std::process::id()
    )
}

/// Runs `ip` commands in a new namespace, and returns a socket there for each port.
async fn open_namespace<const N: usize>(
    commands: String,
    address: Ipv4Addr,
    ports: [u16; N],
) -> Result<[UdpSocket; N], HostNetworkError> {
    let failed = |cause: &dyn std::fmt::Display| HostNetworkError(format!("cannot create a probe: {cause}"));
    let (result, opened) = oneshot::channel();
    let runtime = Handle::current();
    // The namespace applies to the thread and its child processes, so no other work may run on it.
    let open = move || -> Result<[UdpSocket; N], Box<dyn std::error::Error + Send + Sync>> {
        unshare(CloneFlags::CLONE_NEWNET)?;
        runtime.block_on(run("ip -batch -", &commands))?;
        let mut sockets = Vec::new();
        for port in ports {
            let socket = UdpSocket::bind((address, port))?;
            socket.set_nonblocking(true)?;
            sockets.push(socket);
        }
        sockets.try_into().map_err(|_| "a socket is missing".into())
    };
    std::thread::Builder::new().spawn(move || drop(result.send(open()))).map_err(|cause| failed(&cause))?;
    opened.await.map_err(|cause| failed(&cause))?.map_err(|cause| failed(&cause))
}
