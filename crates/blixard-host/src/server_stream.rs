//! The stream to the server that leads: opened again, to whoever leads then, whenever it is lost.

use std::sync::Arc;
use std::time::Duration;

use blixard_proto::v1::host_service_client::HostServiceClient;
use blixard_proto::v1::{Hello, HostMessage, ServerMessage, host_message, server_message};
use blixard_proto::{SESSION_TAKEN, encode_hello};
use blixard_types::chain;
use futures_util::FutureExt as _;
use tokio::sync::{Notify, mpsc};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use crate::{DiskGauge, Host, ServerAccess, disk};

/// Messages that may wait for the network: a heartbeat, and a report for each vm in a burst.
const MESSAGES_QUEUED: usize = 256;

/// What a server may say at once. A grant has the specs of all vms of a host, of at most 32 KiB each; tonic takes 4 MiB if
/// nothing is said, and a host whose grants do not arrive is fenced.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

const RETRY_FIRST: Duration = Duration::from_millis(100);
/// So many tries follow each other at that pace, two seconds of them: a pause that grows during an election would sleep
/// through its end, and through the rest of a short lease.
const EAGER_TRIES: u32 = 20;
/// Well within a lease: a stream that is late is a host that is fenced.
const RETRY_MAX: Duration = Duration::from_millis(500);

/// The same once the servers have refused this node for good: they would do so twice a second for ever.
const RETRY_REFUSED: Duration = Duration::from_secs(30);
/// What TLS tells a node whose certificate counts no more (RFC 8446, section 6.2).
const REVOKED: &str = "CertificateRevoked";

/// How long a stream may take to come up; its other end may be a machine that is off.
const OPEN_LIMIT: Duration = Duration::from_secs(1);

/// What the link tells the agent.
#[derive(Debug)]
pub(crate) enum LinkEvent {
    /// A stream is open, and hello is sent; what goes into the sender goes to the server.
    Up(mpsc::Sender<HostMessage>),
    /// The server says something.
    Message(server_message::Message),
    /// The stream is lost; what was sent and not answered may not have arrived.
    Down,
    /// The servers take another daemon for this node's.
    Replaced,
}

/// Why there is no stream any more, or was none.
#[derive(Debug, PartialEq, Eq)]
enum Ended {
    /// It was there, and is lost; or the agent has gone.
    Lost,
    /// Another server leads by now.
    Moved,
    /// It never came up.
    NeverUp(String),
    /// The servers refuse this node.
    Refused,
    /// The servers take another daemon for this node's.
    Replaced,
}

/// Keeps a stream to a server open for as long as the agent listens.
pub(crate) async fn run(mut host: Host, events: mpsc::Sender<LinkEvent>, lost: Arc<Notify>) {
    let (mut tries, mut refused) = (0, false);
    while !events.is_closed() {
        match attend(&*host.servers, host.gauge.as_deref(), &mut host.hello, &events, &lost).await {
            Ended::Lost => (tries, refused) = (0, false),
            Ended::Moved => {
                // Without a pause: the election has taken its part of the lease.
                tries = 0;
                continue;
            }
            Ended::NeverUp(reason) => tracing::warn!(%reason, "no stream to a server, trying again"),
            Ended::Refused => {
                if !std::mem::replace(&mut refused, true) {
                    tracing::error!(
                        "the servers refuse this node's certificate: it was removed from the cluster, or has joined anew from \
                         elsewhere; to use it again, move its data directory away and let it join"
                    );
                }
                tokio::time::sleep(RETRY_REFUSED).await;
            }
            Ended::Replaced => {
                // A closed channel means that the agent is gone already.
                let _ = events.send(LinkEvent::Replaced).await;
                return;
            }
        }
        tokio::time::sleep(if tries < EAGER_TRIES { RETRY_FIRST } else { RETRY_MAX }).await;
        tries = tries.saturating_add(1);
    }
}

/// Runs one stream.
async fn attend(
    servers: &dyn ServerAccess,
    gauge: Option<&dyn DiskGauge>,
    hello: &mut blixard_proto::Hello,
    events: &mpsc::Sender<LinkEvent>,
    lost: &Notify,
) -> Ended {
    // From before the server is chosen: a leader that is lost now is one that is lost.
    let mut moved = servers.moved();
    let opened = tokio::select! {
        biased;
        opened = open(servers, encode_hello(hello)) => opened,
        () = &mut moved => return Ended::Moved,
    };
    let (sender, answers) = match opened {
        Ok(opened) => opened,
        Err(reason) if reason.contains(REVOKED) => return Ended::Refused,
        Err(reason) => return Ended::NeverUp(reason),
    };
    // What the agent has given up so far is the stream before this one.
    lost.notified().now_or_never();
    if events.send(LinkEvent::Up(sender.clone())).await.is_err() {
        return Ended::Lost;
    }
    let ended = tokio::select! {
        biased;
        () = lost.notified() => Ended::Lost,
        ended = listen(answers, events) => ended,
        () = moved => Ended::Moved,
        () = disk::follow(gauge, hello, &sender) => Ended::Lost,
    };
    let _ = events.send(LinkEvent::Down).await;
    ended
}

/// Hands on what a server says, for as long as it does.
async fn listen(mut answers: Streaming<ServerMessage>, events: &mpsc::Sender<LinkEvent>) -> Ended {
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(ServerMessage { message: Some(message) }) => {
                if events.send(LinkEvent::Message(message)).await.is_err() {
                    break;
                }
            }
            Ok(ServerMessage { message: None }) => {}
            Err(status) => {
                tracing::warn!(reason = status.message(), "the stream to the server is lost");
                return if status.code() == SESSION_TAKEN { Ended::Replaced } else { Ended::Lost };
            }
        }
    }
    Ended::Lost
}

type Opened = (mpsc::Sender<HostMessage>, Streaming<ServerMessage>);

async fn open(servers: &dyn ServerAccess, hello: Hello) -> Result<Opened, String> {
    let greeted = async {
        let client = servers.connect().await.map_err(|error| error.to_string())?;
        greet(client, hello).await
    };
    tokio::time::timeout(OPEN_LIMIT, greeted).await.unwrap_or_else(|_| Err("no answer in time".to_owned()))
}

/// Opens a stream with a hello.
async fn greet(client: HostServiceClient<Channel>, hello: Hello) -> Result<Opened, String> {
    let mut client = client.max_decoding_message_size(MESSAGE_BYTES_MAX);
    let (sender, receiver) = mpsc::channel(MESSAGES_QUEUED);
    let hello = host_message::Message::Hello(hello);
    sender.send(HostMessage { message: Some(hello) }).await.map_err(|error| error.to_string())?;
    let answers = client.attend(ReceiverStream::new(receiver)).await;
    let answers = answers.map_err(|status| why(&status))?.into_inner();
    Ok((sender, answers))
}

/// What was said, and, if this node is refused for good, that it was: TLS says it at the bottom of what tonic says.
fn why(status: &tonic::Status) -> String {
    let text = chain(status);
    if text.contains(REVOKED) { text } else { status.message().to_owned() }
}

#[cfg(test)]
mod tests {
    use blixard_core::ports::BoxFuture;
    use blixard_proto::v1::host_service_server::{HostService, HostServiceServer};
    use blixard_proto::v1::{AssignmentSet, Grant, Retained, grant};
    use futures_util::stream::BoxStream;
    use tokio::net::TcpListener;
    use tokio::task::JoinSet;
    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::transport::{Endpoint, Server};
    use tonic::{Request, Response, Status};

    use super::*;
    use crate::AccessError;

    /// A server that grants this at once.
    struct Granting(Grant);

    #[tonic::async_trait]
    impl HostService for Granting {
        type AttendStream = BoxStream<'static, Result<ServerMessage, Status>>;

        async fn attend(
            &self,
            _: Request<Streaming<HostMessage>>,
        ) -> Result<Response<Self::AttendStream>, Status> {
            let message = server_message::Message::Grant(self.0.clone());
            let granted = tokio_stream::once(Ok(ServerMessage { message: Some(message) }));
            Ok(Response::new(Box::pin(granted.chain(tokio_stream::pending()))))
        }
    }

    /// A server that grants this and then says nothing, for as long as the set is there.
    async fn serve(granted: Grant) -> (JoinSet<Result<(), tonic::transport::Error>>, Channel) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let server = Server::builder().add_service(HostServiceServer::new(Granting(granted)));
        let mut serving = JoinSet::new();
        serving.spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        (serving, Endpoint::from_shared(address).unwrap().connect().await.unwrap())
    }

    /// A leader, whose machine is off unless there is a channel, and word of its successor.
    struct Leader(Option<Channel>, Notify);

    impl ServerAccess for Leader {
        fn connect(&self) -> BoxFuture<'_, Result<HostServiceClient<Channel>, AccessError>> {
            match self.0.clone() {
                Some(channel) => Box::pin(std::future::ready(Ok(HostServiceClient::new(channel)))),
                None => Box::pin(std::future::pending()),
            }
        }

        fn moved(&self) -> BoxFuture<'_, ()> {
            Box::pin(self.1.notified())
        }
    }

    /// Servers without a leader, which tell when they are asked.
    struct Electing(mpsc::Sender<()>);

    impl ServerAccess for Electing {
        fn connect(&self) -> BoxFuture<'_, Result<HostServiceClient<Channel>, AccessError>> {
            Box::pin(self.0.send(()).map(|_| Err(AccessError { reason: "no leader".to_owned() })))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn servers_are_asked_often_for_as_long_as_a_short_lease_lasts_and_less_often_then() {
        let (dir, (asks, mut asked)) = (tempfile::tempdir().unwrap(), mpsc::channel(1));
        let host = Host { servers: Arc::new(Electing(asks)), ..crate::execute::tests::idle_host(dir.path()) };
        let ((events, _heard), mut link) = (mpsc::channel(1), JoinSet::new());
        link.spawn(run(host, events, Arc::default()));
        let begun = tokio::time::Instant::now();
        for due_ms in (0..=2000).step_by(100).chain([2500, 3000]) {
            asked.recv().await.unwrap();
            assert_eq!(begun.elapsed().as_millis(), due_ms);
        }
    }

    async fn attended(leader: &Leader, events: mpsc::Sender<LinkEvent>) -> Ended {
        attend(leader, None, &mut crate::execute::tests::hello(), &events, &Notify::new()).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_that_is_off_is_not_waited_for_once_there_is_another() {
        let leader = Leader(None, Notify::new());
        leader.1.notify_one();
        assert_eq!(attended(&leader, mpsc::channel(8).0).await, Ended::Moved);
    }

    #[tokio::test]
    async fn a_leader_that_has_fallen_silent_is_left_once_there_is_another() {
        let (_serving, channel) = serve(Grant::default()).await;
        let (leader, (events, mut heard)) = (Leader(Some(channel), Notify::new()), mpsc::channel(8));
        let mut attending = Box::pin(attended(&leader, events));
        tokio::select! {
            ended = &mut attending => panic!("{ended:?}"),
            up = heard.recv() => assert!(matches!(up, Some(LinkEvent::Up(_)))),
        }
        leader.1.notify_one();
        assert_eq!(attending.now_or_never(), Some(Ended::Moved));
    }

    #[tokio::test]
    async fn the_grant_of_a_host_with_very_many_guests_arrives() {
        let retained = Retained { vm: "x".repeat(5 << 20), generations: Vec::new() };
        let set = AssignmentSet { retained: vec![retained], ..AssignmentSet::default() };
        let granted = Grant { content: Some(grant::Content::Whole(set)), ..Grant::default() };
        let (_serving, channel) = serve(granted.clone()).await;
        let (_stays, mut answers) = greet(HostServiceClient::new(channel), Hello::default()).await.unwrap();
        let answer = answers.next().await.unwrap().unwrap();
        assert!(answer.message == Some(server_message::Message::Grant(granted)), "another grant");
    }

    #[test]
    fn a_node_that_was_removed_is_told_so_at_the_bottom_of_an_error() {
        let refused = std::io::Error::other("received fatal alert: CertificateRevoked");
        assert!(why(&tonic::Status::from_error(Box::new(refused))).contains(REVOKED));
        assert_eq!(why(&tonic::Status::unavailable("no leader")), "no leader");
    }
}
