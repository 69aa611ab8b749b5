//! The host's side of the channel, against fake agents on Unix sockets.

use std::assert_matches;

use blixard_guest::handshake;
use blixard_guest::stream::{Receiver, Sender};
use blixard_guest::wire::UnitProblem;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

use super::*;
use crate::fixture::active_unit;

fn guests_with(directory: &Path, agent: &str) -> (Guests, VmId) {
    let (guests, vm): (_, VmId) = (Guests::default(), "web".parse().unwrap());
    let variables = [(ENV_AGENT, agent), (ENV_STATE_DIR, directory.to_str().unwrap())];
    let environment = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let unit = ObservedUnit { environment, ..active_unit("web") };
    guests.sync(&[(vm.clone(), unit)].into());
    (guests, vm)
}

/// An older agent that cannot measure its usage, and sends one prepared reply to each other request.
pub(crate) struct FakeAgent {
    pub(crate) guests: Guests,
    pub(crate) vm: VmId,
    pub(crate) requests: Arc<Mutex<Vec<Request>>>,
    _tasks: JoinSet<()>,
    _directory: tempfile::TempDir,
}

impl FakeAgent {
    pub(crate) async fn connect(replies: Vec<Control>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(directory.path().join("agent.sock")).unwrap();
        let (guests, vm) = guests_with(directory.path(), "serial:agent.sock");
        let (requests, mut tasks) = (Arc::default(), JoinSet::new());
        let recorded = Arc::clone(&requests);
        tasks.spawn(async move { Self::serve(listener.accept().await.unwrap().0, replies, recorded).await });
        guests.handle(&vm).unwrap().connected().await.unwrap();
        Self { guests, vm, requests, _tasks: tasks, _directory: directory }
    }

    async fn serve(socket: UnixStream, replies: Vec<Control>, requests: Arc<Mutex<Vec<Request>>>) {
        let mut connection = handshake::accept(socket).await.unwrap();
        let (replies, mut operations) = (Arc::new(Mutex::new(replies.into_iter())), JoinSet::new());
        while let Some(Ok((request, mut respond))) = connection.accept().await {
            let (replies, requests) = (Arc::clone(&replies), Arc::clone(&requests));
            let stream = respond.send_response(tonic::codegen::http::Response::new(()), false).unwrap();
            operations.spawn(async move {
                let (mut sender, mut receiver) = (Sender(stream), Receiver::new(request.into_body()));
                let reply = match receiver.receive().await.unwrap() {
                    Frame::Control(Control::Request(request)) if request != (Request::Usage {}) => {
                        requests.lock().push(request);
                        replies.lock().next().unwrap()
                    }
                    _ => Control::Error("received an unknown or invalid message".to_owned()),
                };
                sender.send(reply).await.unwrap();
                sender.cancelled().await;
            });
        }
    }
}

#[tokio::test]
async fn report_over_vsock_socket_is_sanitized() {
    let dir = tempfile::tempdir().unwrap();
    let listener = UnixListener::bind(dir.path().join("notify.vsock")).unwrap();
    let (guests, vm) = guests_with(dir.path(), "vsock:notify.vsock");
    let agent = async {
        let (mut socket, mut line) = (listener.accept().await.unwrap().0, [0; 13]);
        socket.read_exact(&mut line).await.unwrap();
        assert_eq!(&line, b"CONNECT 7439\n");
        socket.write_all(b"OK 1073741824\n").await.unwrap();
        let units = vec![UnitProblem { name: "\x1b[2J.service".to_owned(), state: "failed\x07".to_owned() }];
        let report = Control::Health(HealthReport { units, ..HealthReport::default() });
        FakeAgent::serve(socket, vec![report], Arc::default()).await;
    };
    let ask = async {
        guests.handle(&vm).unwrap().connected().await.unwrap();
        guests.health(&vm, HealthQuery::default()).await.unwrap()
    };
    let report = tokio::select! { report = ask => report, () = agent => panic!("the connection ended") };
    assert_eq!(report.units, [UnitProblem { name: "(invalid name)".to_owned(), state: "failed".to_owned() }]);
}

#[tokio::test(start_paused = true)]
async fn symbolic_link_to_another_socket_is_not_followed() {
    let dir = tempfile::tempdir().unwrap();
    let listener = UnixListener::bind(dir.path().join("other.sock")).unwrap();
    std::os::unix::fs::symlink("other.sock", dir.path().join("agent.sock")).unwrap();
    let (guests, vm) = guests_with(dir.path(), "serial:agent.sock");
    assert!(tokio::time::timeout(Duration::from_secs(3), listener.accept()).await.is_err());
    assert_matches!(guests.health(&vm, HealthQuery::default()).await, Err(LinkError::NotConnected));
}
