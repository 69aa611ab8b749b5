//! `blixard proxy`: the server's end of an SSH context. It connects its standard streams to the daemon's socket.

use std::io::{self, BufRead as _, BufReader};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;

use crate::connect::{PROXY_GREETING, open_socket};
use crate::environment::Environment;
use crate::error::{Failure, Result};

const BUFFER_BYTES: usize = 64 << 10;

/// Copies in both directions until either side closes.
pub(super) async fn run(socket: &Path, environment: &mut Environment<'_>) -> Result {
    let daemon: UnixStream = open_socket(socket).await?.into_std().map_err(Failure::internal)?;
    daemon.set_nonblocking(false).map_err(Failure::internal)?;
    let mut to_daemon = daemon.try_clone().map_err(Failure::internal)?;
    let input = environment.take_input();
    // A read of standard input cannot be cancelled, so the thread is not joined.
    let upload = std::thread::Builder::new().spawn(move || {
        let _ = io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, input), &mut to_daemon);
        // The client has gone, so also end the copy in the other direction.
        let _ = to_daemon.shutdown(Shutdown::Both);
    });
    upload.map_err(Failure::internal)?;

    let out = &mut *environment.out;
    out.write_all(PROXY_GREETING)?;
    out.flush()?;
    let mut from_daemon = BufReader::with_capacity(BUFFER_BYTES, daemon);
    while let Ok(bytes @ [_, ..]) = from_daemon.fill_buf() {
        out.write_all(bytes)?;
        out.flush()?;
        let length = bytes.len();
        from_daemon.consume(length);
    }
    Ok(())
}
