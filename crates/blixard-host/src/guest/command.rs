//! Runs a command of the host's own in a guest.

use std::io;
use std::time::Duration;

use blixard_guest::handshake::Client;
use blixard_guest::stream;
use blixard_guest::wire::{Control, Frame, Request};
use blixard_model::VmId;

use super::{GUEST_TEXT_MAX, Guests, LinkError, guest_text};

/// A restarted daemon needs a moment to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

impl Guests {
    /// Runs it in the guest of this hypervisor, and returns the exit status and the start of the output.
    /// The caller must limit the time.
    pub(crate) async fn run(
        &self,
        vm: &VmId,
        main_pid: Option<u32>,
        argv: Vec<String>,
    ) -> Result<(u8, String), LinkError> {
        let handle = self
            .running()
            .get(vm)
            .filter(|guest| guest.main_pid == main_pid)
            .map(|guest| guest.handle.clone());
        let mut handle = handle.ok_or(LinkError::NotConnected)?;
        let connected = async { handle.client.wait_for(Option::is_some).await.ok()?.clone() };
        let client = tokio::time::timeout(CONNECT_TIMEOUT, connected).await.ok().flatten();
        let result = execute(client.ok_or(LinkError::NotConnected)?, argv).await;
        result
            .and_then(|output| output.ok_or_else(|| io::Error::other("it refused a command")))
            .map_err(LinkError::Broken)
    }
}

/// Returns `None` if the agent has returned an error.
pub(super) async fn execute(client: Client, argv: Vec<String>) -> io::Result<Option<(u8, String)>> {
    let (_sender, mut receiver) = stream::open(client, Request::Exec { argv, terminal: None }).await?;
    let mut output = Vec::new();
    loop {
        match receiver.receive().await? {
            Frame::Control(Control::Exit(status)) => {
                return Ok(Some((status, guest_text(String::from_utf8_lossy(&output).trim()))));
            }
            Frame::Control(_) => return Ok(None),
            Frame::Data(bytes) | Frame::Stderr(bytes) => {
                output.extend(bytes.iter().take(GUEST_TEXT_MAX - output.len()));
            }
        }
    }
}
