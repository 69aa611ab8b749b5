//! Copies files and forwards TCP connections.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use blixard_guest::archive::{self, Destination, EXIT_INCOMPLETE, Holes, Note, Part};
use blixard_guest::stream::{Receiver, Sender};
use blixard_guest::wire::{CHUNK_MAX, Control, Frame};
use bytes::BytesMut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::context;

pub(super) async fn download(path: &str, sparse: bool, output: &mut Sender) -> io::Result<Control> {
    let mut packing = archive::pack(path.into(), if sparse { Holes::Kept } else { Holes::Filled });
    let (operation, mut code) = (format!("cannot read {path}"), 0);
    while let Some(part) = packing.next_part().await.map_err(context(&operation))? {
        match part {
            Part::Chunk(chunk) => output.send(Frame::Data(chunk)).await?,
            Part::Note(note) => code = code.max(send_note(note, output).await?),
        }
    }
    Ok(Control::Exit(code))
}

pub(super) async fn upload(
    path: &str,
    name: String,
    input: &mut Receiver,
    output: &mut Sender,
) -> io::Result<Control> {
    let unpacking = archive::unpack(Destination::Path { target: path.into(), name });
    while match input.receive().await? {
        Frame::Data(chunk) => unpacking.write(chunk).await,
        frame => frame != Frame::Control(Control::Eof),
    } {}
    let mut code = 0;
    for note in unpacking.finish().await.map_err(context(&format!("cannot write {path}")))? {
        code = code.max(send_note(note, output).await?);
    }
    Ok(Control::Exit(code))
}

/// Returns the exit code that the note implies.
async fn send_note(Note { text, is_loss }: Note, output: &mut Sender) -> io::Result<u8> {
    output.send(Frame::Stderr(format!("{text}\n").into())).await?;
    Ok(if is_loss { EXIT_INCOMPLETE } else { 0 })
}

/// Forwards one TCP connection until both directions have ended.
pub(super) async fn dial(port: u16, input: &mut Receiver, output: &mut Sender) -> io::Result<()> {
    let addresses: [SocketAddr; 2] = [(Ipv6Addr::LOCALHOST, port).into(), (Ipv4Addr::LOCALHOST, port).into()];
    let connected = TcpStream::connect(addresses.as_slice()).await;
    let mut connection = connected.map_err(context(&format!("cannot connect to port {port}")))?;
    connection.set_nodelay(true)?;
    let (mut reader, mut writer) = connection.split();
    let inbound = async {
        while let Frame::Data(bytes) = input.receive().await? {
            // The program may have closed its socket, and its last reply must still be forwarded.
            if writer.write_all(&bytes).await.is_err() {
                break;
            }
        }
        let _ = writer.shutdown().await;
        Ok(())
    };
    let outbound = async {
        loop {
            let mut buffer = BytesMut::with_capacity(CHUNK_MAX / 2);
            let read = tokio::select! {
                read = reader.read_buf(&mut buffer) => read.unwrap_or(0),
                error = output.cancelled() => return Err(error),
            };
            if read == 0 {
                return output.send(Control::Eof).await;
            }
            output.send(Frame::Data(buffer.freeze())).await?;
        }
    };
    tokio::try_join!(inbound, outbound).map(drop)
}
