//! A DNS client for the guests' name server, and the name server to which that one forwards.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use blixard_model::network::DNS_PORT;
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, UdpSocket};

/// Answers every query with 192.0.2.80, at the address in the test's `resolv.conf`.
pub(crate) async fn start_upstream() {
    let socket = UdpSocket::bind("127.0.0.53:53").await.unwrap();
    tokio::spawn(async move {
        let mut buffer = [0; 4096];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            let mut message = Message::from_vec(&buffer[..length]).unwrap().into_response();
            let (name, address) = (message.queries[0].name().clone(), Ipv4Addr::new(192, 0, 2, 80));
            message.add_answer(Record::from_rdata(name, 60, RData::A(address.into())));
            socket.send_to(&message.to_vec().unwrap(), client).await.unwrap();
        }
    });
}

/// Asks for the address of a name, or for the name of an address. Returns the response code and the answers.
pub(crate) async fn query(protocol: &str, from: &str, server: &str, name: &str) -> String {
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(match name.parse::<IpAddr>() {
        Ok(address) => Query::query(address.into(), RecordType::PTR),
        Err(_) => Query::query(Name::from_ascii(name).unwrap(), RecordType::A),
    });
    let address = |host: &str, port| SocketAddr::new(host.parse().unwrap(), port);
    let exchange = exchange(protocol, address(from, 0), address(server, DNS_PORT), message.to_vec().unwrap());
    let reply = match tokio::time::timeout(Duration::from_secs(5), exchange).await {
        Ok(Ok(reply)) => Message::from_vec(&reply).unwrap(),
        failure => return format!("no response: {failure:?}"),
    };
    let answers: Vec<_> = reply.answers.iter().map(|record| record.data.to_string()).collect();
    format!("{:?} [{}]", reply.metadata.response_code, answers.join(" "))
}

async fn exchange(
    protocol: &str,
    from: SocketAddr,
    to: SocketAddr,
    query: Vec<u8>,
) -> std::io::Result<Vec<u8>> {
    let mut reply = Vec::with_capacity(4096);
    if protocol == "udp" {
        let socket = UdpSocket::bind(from).await?;
        socket.connect(to).await?;
        socket.send(&query).await?;
        socket.recv_buf(&mut reply).await?;
        return Ok(reply);
    }
    let socket = TcpSocket::new_v4()?;
    socket.bind(from)?;
    let mut stream = socket.connect(to).await?;
    stream.write_u16(query.len().try_into().unwrap()).await?;
    stream.write_all(&query).await?;
    reply.resize(stream.read_u16().await?.into(), 0);
    stream.read_exact(&mut reply).await.map(|_| reply)
}
