//! The command that an SSH context runs on the node.

use std::io::{Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};

use super::blixard_with;
use crate::connect::PROXY_GREETING;

#[tokio::test]
async fn proxy_greets_and_copies_both_ways_until_the_daemon_closes() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("socket");
    let listener = UnixListener::bind(&socket).unwrap();
    let daemon = std::thread::spawn(move || {
        let mut connection = listener.accept().unwrap().0;
        let mut request = [0; 4];
        connection.read_exact(&mut request).unwrap();
        connection.write_all(&request.to_ascii_uppercase()).unwrap();
    });
    let [mut client, input] = UnixStream::pair().unwrap().into();
    client.write_all(b"ping").unwrap();
    let ran = blixard_with(&socket, "proxy", |environment| environment.input = Box::new(input)).await;
    assert_eq!(ran.out.as_bytes(), [PROXY_GREETING, b"PING"].concat(), "{ran}");
    daemon.join().unwrap();
}
