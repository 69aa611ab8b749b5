//! The host's side of the channel, against fake agents on Unix sockets.

use blixard_core::ports::units::UnitState;
use blixard_guest::handshake;
use blixard_guest::stream::Sender;
use blixard_guest::wire::UnitProblem;
use blixard_types::{Epoch, GenerationNumber};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixListener;

use super::*;

fn guests_with(directory: &Path, agent: &str) -> (Guests, VmId) {
    let (guests, vm): (_, VmId) = (Guests::default(), "web".parse().unwrap());
    let variables = [(ENV_AGENT, agent), (ENV_STATE_DIR, directory.to_str().unwrap())];
    let unit = ObservedUnit {
        vm: vm.clone(),
        epoch: Some(Epoch(1)),
        generation: Some(GenerationNumber(1)),
        state: UnitState::Active,
        restarts: 0,
        main_pid: Some(1),
        last_exit: None,
        environment: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
    };
    guests.sync(&[(vm.clone(), unit)].into());
    (guests, vm)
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
        let mut connection = handshake::accept(socket).await.unwrap();
        let (_request, mut respond) = connection.accept().await.unwrap().unwrap();
        let mut sender =
            Sender(respond.send_response(tonic::codegen::http::Response::new(()), false).unwrap());
        let units = vec![UnitProblem { name: "\x1b[2J.service".to_owned(), state: "failed\x07".to_owned() }];
        let report = Control::Health(HealthReport { units, ..HealthReport::default() });
        let _ = tokio::join!(sender.send(report), connection.accept());
    };
    let ask = async {
        guests.handle(&vm).unwrap().client.wait_for(Option::is_some).await.map(drop).unwrap();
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
    assert!(matches!(guests.health(&vm, HealthQuery::default()).await, Err(LinkError::NotConnected)));
}
