//! Copies files and forwards TCP connections.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use blixard_guest::archive;
use blixard_guest::stream::{Receiver, Sender};
use blixard_guest::wire::{CHUNK_MAX, Control, Frame};
use bytes::BytesMut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::context;

pub(super) async fn download(path: &str, output: &mut Sender) -> io::Result<()> {
    let (mut packing, operation) = (archive::pack(path.into()), format!("cannot read {path}"));
    while let Some(chunk) = packing.next_chunk().await.map_err(context(&operation))? {
        output.send(Frame::Data(chunk)).await?;
    }
    Ok(())
}

pub(super) async fn upload(path: &str, name: String, input: &mut Receiver) -> io::Result<()> {
    let unpacking = archive::unpack(path.into(), name);
    loop {
        let goes_on = match input.receive().await? {
            Frame::Data(chunk) => unpacking.write(chunk).await,
            frame => frame != Frame::Control(Control::Eof),
        };
        if !goes_on {
            return unpacking.finish().await.map(drop).map_err(context(&format!("cannot write {path}")));
        }
    }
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
