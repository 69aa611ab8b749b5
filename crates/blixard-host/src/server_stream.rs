//! The host's stream to the leader. Reconnects to the current leader whenever the stream is lost.

use std::sync::Arc;
use std::time::Duration;

use blixard_api::hint::hint_of;
use blixard_api::reason::is_revoked;
use blixard_api::v1::host_service_client::HostServiceClient;
use blixard_api::v1::{Hello, HostMessage, ServerMessage, host_message, server_message};
use blixard_convert::{SESSION_TAKEN, encode_hello};
use futures_util::FutureExt as _;
use tokio::sync::{Notify, mpsc};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::{DiskGauge, Host, ServerAccess, disk};

/// Number of messages to the leader that are buffered: a heartbeat, and a burst of one report per VM.
const MESSAGES_QUEUED: usize = 256;

/// Maximum size of an incoming message. A heartbeat reply holds the specs of all of a host's VMs, up to 32 KiB each.
/// With tonic's default of 4 MiB, a large host could not renew its lease, and its VMs would be killed.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 20;

const FAST_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Number of attempts to reconnect to the leader at the short delay, two seconds in total. A growing backoff could
/// sleep past the end of an election, and past the rest of a short lease.
const FAST_RETRIES: u32 = 20;
/// Delay between later attempts to reconnect to the leader. It is well below the lease duration, because a host that
/// reconnects late is fenced.
const SLOW_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Retry delay after the servers rejected this node's certificate, which is unlikely to change soon.
const REVOKED_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Timeout for opening a stream to the leader, because the server may have lost power.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);

/// Events that the stream to the leader delivers to the host agent.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly every event is a message")]
pub(crate) enum LinkEvent {
    /// A stream to the leader is open, and the host has identified itself. The sender writes to the stream.
    Up(mpsc::Sender<HostMessage>),
    Message(server_message::Message),
    /// The stream to the leader was lost. Unanswered messages may not have arrived.
    Down,
    /// Another daemon has registered with the cluster as this node.
    Replaced,
}

/// Why the host's stream to the leader ended or failed to open.
#[derive(Debug, PartialEq, Eq)]
enum Ended {
    /// The open stream to the leader broke, or the host agent stopped.
    Lost,
    /// The leader changed.
    Moved,
    /// The stream to the leader could not be opened.
    NeverUp(String),
    /// The servers rejected this node's certificate.
    Refused,
    /// Another daemon has registered with the cluster as this node.
    Replaced,
}

/// Whether a call has failed because no server responded, or the cluster has no quorum.
pub(crate) fn is_transient(status: &Status) -> bool {
    status.code() == tonic::Code::Unavailable || std::error::Error::source(status).is_some()
}

pub(crate) fn text_with_hint(status: &Status) -> String {
    let hint = hint_of(status).map_or_default(|hint| format!("; {hint}"));
    format!("{}{hint}", status.message())
}

/// Keeps a stream to the leader open until the agent stops.
pub(crate) async fn run(mut host: Host, events: mpsc::Sender<LinkEvent>, lost: Arc<Notify>) {
    let (mut tries, mut refused) = (0, false);
    while !events.is_closed() {
        match attend(&*host.servers, host.gauge.as_deref(), &mut host.hello, &events, &lost).await {
            Ended::Lost => (tries, refused) = (0, false),
            Ended::Moved => {
                // Reconnect immediately, because the leader election has used up part of the host's lease.
                tries = 0;
                continue;
            }
            Ended::NeverUp(reason) => tracing::warn!(%reason, "cannot connect to the leader; retrying"),
            Ended::Refused => {
                if !std::mem::replace(&mut refused, true) {
                    tracing::error!(
                        "the servers reject this node's certificate: it was removed from the cluster or \
                         replaced; to use this machine again, move its data directory away and join again"
                    );
                }
                tokio::time::sleep(REVOKED_RETRY_DELAY).await;
            }
            Ended::Replaced => {
                // Ignore a failed send, which means that the host agent has already stopped.
                let _ = events.send(LinkEvent::Replaced).await;
                return;
            }
        }
        tokio::time::sleep(if tries < FAST_RETRIES { FAST_RETRY_DELAY } else { SLOW_RETRY_DELAY }).await;
        tries = tries.saturating_add(1);
    }
}

/// Opens one stream to the leader and runs it until it ends.
async fn attend(
    servers: &dyn ServerAccess,
    gauge: Option<&dyn DiskGauge>,
    hello: &mut blixard_convert::Hello,
    events: &mpsc::Sender<LinkEvent>,
    lost: &Notify,
) -> Ended {
    // Subscribe to leader changes before choosing a server, so that none is missed.
    let mut moved = servers.moved();
    let opened = tokio::select! {
        biased;
        opened = open(servers, encode_hello(hello)) => opened,
        () = &mut moved => return Ended::Moved,
    };
    let (sender, answers) = match opened {
        Ok(opened) => opened,
        Err(status) if is_revoked(&status) => return Ended::Refused,
        Err(status) => return Ended::NeverUp(status.message().to_owned()),
    };
    // Discard a pending reconnect request, which concerns the previous stream.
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

/// Forwards the server's messages until the stream ends.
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
                tracing::warn!(reason = status.message(), "lost the stream to the leader");
                return if status.code() == SESSION_TAKEN { Ended::Replaced } else { Ended::Lost };
            }
        }
    }
    Ended::Lost
}

type Opened = (mpsc::Sender<HostMessage>, Streaming<ServerMessage>);

async fn open(servers: &dyn ServerAccess, hello: Hello) -> Result<Opened, Status> {
    let greeted = async { greet(servers.connect().await?, hello).await };
    let opened = tokio::time::timeout(servers.timeout(OPEN_TIMEOUT), greeted).await;
    opened.unwrap_or_else(|_| Err(Status::unavailable("the connection timed out")))
}

/// Opens a stream to the leader and sends the first message, which identifies this host.
async fn greet(client: HostServiceClient<Channel>, hello: Hello) -> Result<Opened, Status> {
    let mut client = client.max_decoding_message_size(MESSAGE_BYTES_MAX);
    let (sender, receiver) = mpsc::channel(MESSAGES_QUEUED);
    let hello = HostMessage { message: Some(host_message::Message::Hello(hello)) };
    sender.send(hello).await.map_err(|error| Status::unavailable(error.to_string()))?;
    let answers = client.attend(ReceiverStream::new(receiver)).await?.into_inner();
    Ok((sender, answers))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use blixard_api::v1::host_service_server::{HostService, HostServiceServer};
    use blixard_api::v1::{
        AnnounceTunnelRequest, AnnounceTunnelResponse, AssignmentSet, Grant, NetworkMapChange, Retained,
        WatchNetworkRequest, grant,
    };
    use futures_util::stream::BoxStream;
    use tokio::task::JoinSet;
    use tonic::service::Routes;
    use tonic::{Request, Response, Status};

    use super::*;
    use crate::{AccessError, fixture};

    /// A server that sends this grant immediately.
    struct Granting(Grant);

    #[tonic::async_trait]
    impl HostService for Granting {
        type AttendStream = BoxStream<'static, Result<ServerMessage, Status>>;
        type WatchNetworkStream = BoxStream<'static, Result<NetworkMapChange, Status>>;

        async fn attend(
            &self,
            _: Request<Streaming<HostMessage>>,
        ) -> Result<Response<Self::AttendStream>, Status> {
            let message = server_message::Message::Grant(self.0.clone());
            let granted = tokio_stream::once(Ok(ServerMessage { message: Some(message) }));
            Ok(Response::new(Box::pin(granted.chain(tokio_stream::pending()))))
        }

        async fn watch_network(
            &self,
            _: Request<WatchNetworkRequest>,
        ) -> Result<Response<Self::WatchNetworkStream>, Status> {
            Err(Status::unimplemented("no network"))
        }

        async fn announce_tunnel(
            &self,
            _: Request<AnnounceTunnelRequest>,
        ) -> Result<Response<AnnounceTunnelResponse>, Status> {
            Err(Status::unimplemented("no network"))
        }
    }

    /// Starts a server that sends one grant. It runs until the returned set is dropped.
    async fn serve(granted: Grant) -> (JoinSet<()>, Channel) {
        fixture::serve(Routes::new(HostServiceServer::new(Granting(granted)))).await
    }

    /// A leader that hangs if there is no channel, and a signal for a leader change.
    struct Leader(Option<Channel>, Notify);

    #[async_trait::async_trait]
    impl ServerAccess for Leader {
        async fn connect(&self) -> Result<HostServiceClient<Channel>, AccessError> {
            match self.0.clone() {
                Some(channel) => Ok(HostServiceClient::new(channel)),
                None => std::future::pending().await,
            }
        }

        async fn moved(&self) {
            self.1.notified().await;
        }
    }

    /// Servers without a leader. Each connection attempt is sent to the channel.
    struct Electing(mpsc::Sender<()>);

    #[async_trait::async_trait]
    impl ServerAccess for Electing {
        async fn connect(&self) -> Result<HostServiceClient<Channel>, AccessError> {
            self.0.send(()).map(|_| Err(AccessError { reason: "no leader".to_owned() })).await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reconnects_are_fast_for_two_seconds_then_slower() {
        let (dir, (asks, mut asked)) = (tempfile::tempdir().unwrap(), mpsc::channel(1));
        let host = Host { servers: Arc::new(Electing(asks)), ..fixture::idle_host(dir.path()) };
        let ((events, _heard), mut link) = (mpsc::channel(1), JoinSet::new());
        link.spawn(run(host, events, Arc::default()));
        let begun = tokio::time::Instant::now();
        for due_ms in (0..=2000).step_by(100).chain([2500, 3000]) {
            asked.recv().await.unwrap();
            assert_eq!(begun.elapsed().as_millis(), due_ms);
        }
    }

    async fn attended(leader: &Leader, events: mpsc::Sender<LinkEvent>) -> Ended {
        attend(leader, None, &mut fixture::hello(), &events, &Notify::new()).await
    }

    #[tokio::test(start_paused = true)]
    async fn leader_change_cancels_hanging_connect() {
        let leader = Leader(None, Notify::new());
        leader.1.notify_one();
        assert_eq!(attended(&leader, mpsc::channel(8).0).await, Ended::Moved);
    }

    #[tokio::test]
    async fn leader_change_ends_open_stream() {
        let (_serving, channel) = serve(Grant::default()).await;
        let (leader, (events, mut received)) = (Leader(Some(channel), Notify::new()), mpsc::channel(8));
        let mut attending = Box::pin(attended(&leader, events));
        tokio::select! {
            ended = &mut attending => panic!("{ended:?}"),
            up = received.recv() => assert_matches!(up, Some(LinkEvent::Up(_))),
        }
        leader.1.notify_one();
        assert_eq!(attending.now_or_never(), Some(Ended::Moved));
    }

    #[tokio::test]
    async fn grant_larger_than_tonic_default_arrives() {
        let retained = Retained { vm: "x".repeat(5 << 20), generations: Vec::new() };
        let set = AssignmentSet { retained: vec![retained], ..AssignmentSet::default() };
        let granted = Grant { content: Some(grant::Content::Whole(set)), ..Grant::default() };
        let (_serving, channel) = serve(granted.clone()).await;
        let (_stays, mut answers) = greet(HostServiceClient::new(channel), Hello::default()).await.unwrap();
        let answer = answers.next().await.unwrap().unwrap();
        assert!(answer.message == Some(server_message::Message::Grant(granted)), "the grant differs");
    }
}
