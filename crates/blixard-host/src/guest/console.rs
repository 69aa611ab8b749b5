//! Connects a session to `console.sock`, which `blixard-lease run` serves. `console/client.rs` in that crate defines
//! the format. The VM's account controls the socket, so its data is as untrusted as the guest.

use std::io;
use std::time::Duration;

use blixard_api::v1::guest_input::Input;
use blixard_api::v1::guest_output::Output;
use blixard_api::v1::{ConsoleAttached, GuestInput, GuestOutput};
use blixard_model::VmId;
use futures_util::{Stream, StreamExt as _, stream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::{sleep, timeout};
use tonic::{Status, Streaming};

use super::Guests;
use super::link::connect_nofollow;

const SOCKET: &str = "console.sock";
/// Maximum size in bytes of a backlog or a message.
const DATA_MAX: u64 = 64 << 10;
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// The socket appears shortly after the unit has started.
const CONNECT_RETRIES: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Returns the session's output, which also forwards `input` while it is polled.
pub(super) async fn attach(
    guests: &Guests,
    vm: VmId,
    input: Streaming<GuestInput>,
) -> Result<impl Stream<Item = Result<GuestOutput, Status>> + use<>, Status> {
    let mut socket = connect(guests, &vm).await?;
    let header = timeout(HEADER_TIMEOUT, read_header(&mut socket)).await;
    let attached = header.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| lost(&vm, &error))?;
    if attached.run == 0 {
        return Err(Status::resource_exhausted(format!("the console of {vm} has too many clients")));
    }
    let (reader, writer) = socket.into_split();
    let rest = stream::select(output(vm, reader), stream::once(forward_input(input, writer)).map(Ok));
    let all = stream::iter([Ok(Output::Attached(attached))]).chain(rest);
    Ok(all.map(|output| output.map(|output| GuestOutput { output: Some(output) })))
}

async fn connect(guests: &Guests, vm: &VmId) -> Result<UnixStream, Status> {
    let mut retries = 0;
    loop {
        let problem = match guests.runtime_directory(vm) {
            None => "is not running".to_owned(),
            Some(directory) => match connect_nofollow(directory.join(SOCKET)).await {
                Ok(socket) => return Ok(socket),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    "has no console socket; if an older version started it, restart it".to_owned()
                }
                Err(error) => format!("has an unusable console socket: {error}"),
            },
        };
        if retries == CONNECT_RETRIES {
            return Err(Status::failed_precondition(format!("VM {vm} {problem}")));
        }
        retries += 1;
        sleep(RETRY_DELAY).await;
    }
}

async fn read_header(socket: &mut UnixStream) -> io::Result<ConsoleAttached> {
    let (run, position, length) =
        (socket.read_u64().await?, socket.read_u64().await?, socket.read_u64().await?);
    if length > DATA_MAX {
        return Err(io::Error::other(format!("its backlog of {length} bytes is too long")));
    }
    let mut backlog = Vec::new();
    socket.take(length).read_to_end(&mut backlog).await?;
    Ok(ConsoleAttached { run, position, backlog: backlog.into() })
}

/// Completes when the client has sent `eof`, and all its input has been written.
async fn forward_input(mut input: Streaming<GuestInput>, mut writer: OwnedWriteHalf) -> Output {
    while let Ok(Some(GuestInput { input: message })) = input.message().await {
        match message {
            // If the socket has closed, the output reports that.
            Some(Input::Data(bytes)) => drop(writer.write_all(&bytes).await),
            Some(Input::Eof(_)) => return Output::Exit(0),
            // A serial line has no size.
            Some(Input::Resize(_) | Input::Open(_)) | None => {}
        }
    }
    std::future::pending().await
}

fn output(vm: VmId, reader: OwnedReadHalf) -> impl Stream<Item = Result<Output, Status>> {
    stream::unfold((vm, reader), |(vm, mut reader)| async {
        let mut bytes = Vec::with_capacity(16 << 10);
        let output = match reader.read_buf(&mut bytes).await {
            Ok(0) => Ok(Output::Exit(0)),
            Ok(_) => Ok(Output::Data(bytes.into())),
            Err(error) => Err(lost(&vm, &error)),
        };
        Some((output, (vm, reader)))
    })
}

fn lost(vm: &VmId, error: &io::Error) -> Status {
    Status::aborted(format!("lost the connection to the console of {vm}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn symbolic_link_to_another_console_is_not_followed() {
        let (dir, guests) = (tempfile::tempdir().unwrap(), Guests::default());
        let vm: VmId = "web".parse().unwrap();
        let _other = tokio::net::UnixListener::bind(dir.path().join("other.sock")).unwrap();
        std::os::unix::fs::symlink("other.sock", dir.path().join(SOCKET)).unwrap();
        guests.runtime_directories.lock().insert(vm.clone(), dir.path().to_owned());
        let error = connect(&guests, &vm).await.unwrap_err();
        assert!(error.message().ends_with("is not a socket"), "{error}");
    }

    #[tokio::test]
    async fn oversized_backlog_is_rejected() {
        let (mut relay, mut socket) = UnixStream::pair().unwrap();
        relay.write_all(&[1, 0, DATA_MAX + 1].map(u64::to_be_bytes).concat()).await.unwrap();
        drop(relay);
        assert!(read_header(&mut socket).await.is_err());
    }
}
