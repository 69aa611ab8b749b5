//! `blixard ui`.

use std::net::TcpListener;

use super::daemon::{Daemon, Script};
use super::top::Cluster;

#[tokio::test]
async fn port_in_use_is_a_usage_error() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let daemon = Daemon::start(Script { monitoring: Some(Cluster), ..Script::default() });
    let ran = daemon.blixard(&format!("ui --no-open --port {port}")).await;
    assert!(ran.code == 2 && ran.err.contains("hint: leave out `--port`"), "{ran}");
}
