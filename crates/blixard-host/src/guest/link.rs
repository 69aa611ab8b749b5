//! Keeps the connection to one guest's agent, and reads the guest's journal and usage while it is connected.

use std::io;
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use blixard_guest::handshake::{self, Client};
use blixard_guest::stream;
use blixard_guest::wire::{Control, Frame, Request, VSOCK_PORT};
use blixard_model::VmId;
use blixard_model::definition::{Agent, AgentTransport};
use rustix::fs::{FileType, Mode, OFlags};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, sleep, timeout};

use super::journal::Journals;
use super::usage::Usage;

/// A greeting waits in the socket until the agent starts, so a long timeout does not delay the first connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
const PING_INTERVAL: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(30);
const JOURNAL_RETRY_DELAY: Duration = Duration::from_secs(5);
/// The host reads at most this many journal entries per second. The rest wait in the guest's journal.
const ENTRIES_PER_S: u32 = 500;

pub(super) struct AgentLink {
    pub(super) vm: VmId,
    pub(super) generation: Arc<AtomicU64>,
    pub(super) agent: Agent,
    /// The directory of the hypervisor's socket.
    pub(super) directory: PathBuf,
    pub(super) journals: Arc<Journals>,
    pub(super) usage: Arc<Usage>,
}

impl AgentLink {
    /// Connects and reconnects until it is dropped.
    pub(super) async fn maintain(self, publish: watch::Sender<Option<Client>>) {
        self.journals.remove_expired().await;
        loop {
            if let Err(error) = self.serve(&publish).await {
                tracing::debug!(vm = %self.vm, %error, "no connection to the guest agent");
            }
            publish.send_replace(None);
            sleep(RECONNECT_DELAY).await;
        }
    }

    async fn serve(&self, publish: &watch::Sender<Option<Client>>) -> io::Result<()> {
        let connect = async { handshake::connect(self.open_socket().await?, rand::random()).await };
        let (client, mut connection) = timeout(HANDSHAKE_TIMEOUT, connect).await??;
        let mut pings = connection.ping_pong().ok_or(io::ErrorKind::Unsupported)?;
        publish.send_replace(Some(client.clone()));
        // A serial port does not report that the agent has gone away.
        let keepalive = async {
            loop {
                sleep(PING_INTERVAL).await;
                if !matches!(timeout(PING_TIMEOUT, pings.ping(h2::Ping::opaque())).await, Ok(Ok(_))) {
                    return Err(io::Error::other("the agent does not answer pings"));
                }
            }
        };
        let journal = async {
            loop {
                if let Err(error) = self.copy_journal(client.clone()).await {
                    tracing::debug!(vm = %self.vm, %error, "cannot copy the guest's journal");
                }
                sleep(JOURNAL_RETRY_DELAY).await;
            }
        };
        tokio::select! {
            ended = connection => ended.map_err(io::Error::other),
            ended = keepalive => ended,
            ended = journal => ended,
            never = self.usage.poll(&client) => match never {},
        }
    }

    async fn open_socket(&self) -> io::Result<UnixStream> {
        let mut stream = connect_nofollow(self.directory.join(&self.agent.socket)).await?;
        if self.agent.transport == AgentTransport::Vsock {
            // The hypervisor replies with one line, `OK PORT`, or closes the socket if nothing listens in the guest.
            stream.write_all(format!("CONNECT {VSOCK_PORT}\n").as_bytes()).await?;
            while stream.read_u8().await? != b'\n' {}
        }
        Ok(stream)
    }

    async fn copy_journal(&self, client: Client) -> io::Result<()> {
        let mut writer = self.journals.writer(&self.vm).await?;
        let (_sender, mut receiver) =
            stream::open(client, Request::Journal { after: writer.cursor() }).await?;
        let mut pace = tokio::time::interval(Duration::from_secs(1) / ENTRIES_PER_S);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while let Frame::Control(Control::Entry(entry)) = receiver.receive().await? {
            writer.append(entry, self.generation.load(Ordering::Relaxed)).await?;
            pace.tick().await;
        }
        Ok(())
    }
}

/// Connects to a socket in a directory that the hypervisor owns. A symbolic link there could point at another VM's
/// socket, so the socket is opened without following links, and then connected through its descriptor.
pub(super) async fn connect_nofollow(path: PathBuf) -> io::Result<UnixStream> {
    let open = move || -> io::Result<_> {
        let socket =
            rustix::fs::open(&path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
        if FileType::from_raw_mode(rustix::fs::fstat(&socket)?.st_mode) != FileType::Socket {
            return Err(io::Error::other(format!("{} is not a socket", path.display())));
        }
        Ok(socket)
    };
    let socket = tokio::task::spawn_blocking(open).await??;
    UnixStream::connect(format!("/proc/self/fd/{}", socket.as_raw_fd())).await
}
