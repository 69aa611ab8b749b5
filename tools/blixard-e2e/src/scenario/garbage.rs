//! Misbehaving clients. The daemon must keep serving others, with bounded memory.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::Context;
use super::bad_input::Baseline;
use crate::fixture::{self, Fixture};
use crate::host::Host;

const SOCKET: &str = "/run/blixard/blixardd.sock";
/// The daemon's idle timeout, plus a margin for a busy machine.
const IDLE_LIMIT: Duration = Duration::from_mins(2);
/// Allowed memory growth. An idle connection costs a few kilobytes.
const MEMORY_KIB: u64 = 64 * 1024;
const IDLE: usize = 1000;
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A flake whose build prints 20 MB.
const CHATTY: &str = r#"{
  outputs = { self }: {
    microvms.chatty = derivation {
      name = "microvm-chatty";
      system = "x86_64-linux";
      builder = "/bin/sh";
      args = [ "-euc" "/usr/bin/yes 'a line that is never read, about as long as a typical build log line' | /usr/bin/head -n 250000; exit 1" ];
    } // { blixard = { schema = 1; resources = { vcpus = 1; memoryMib = 16; }; }; };
  };
}
"#;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    fixture::deploy(host, Fixture::Sleepers(1))?;
    let before = Baseline::of(host)?;
    let daemon = host.main_pid("blixardd")?;
    let at_rest = host.memory_kib(&daemon, "VmRSS")?;

    noise(host).context("noise")?;
    before.is_kept(host).context("after noise")?;
    idle_connections(host).context("idle connections")?;
    before.is_kept(host).context("after idle connections")?;
    client_that_never_reads(host).context("a client that never reads")?;
    before.is_kept(host).context("after a client that never reads")?;

    ensure!(host.main_pid("blixardd")? == daemon, "the daemon was restarted");
    let at_end = host.memory_kib(&daemon, "VmRSS")?;
    println!("daemon memory: {at_rest} KiB idle, {at_end} KiB at the end");
    ensure!(
        at_end < at_rest + MEMORY_KIB,
        "the daemon grew from {at_rest} KiB to {at_end} KiB, by more than {MEMORY_KIB} KiB"
    );
    Ok(())
}

/// Sends random bytes, a partial HTTP/2 preface, and a preface followed by random bytes.
fn noise(host: &Host) -> anyhow::Result<()> {
    let socket = host.see(SOCKET)?;
    let mut seed = 0x2545_f491_4f6c_dd1d_u64;
    let mut open = Vec::new();
    for round in 0..150 {
        let mut bytes = Vec::with_capacity(4096);
        match round % 3 {
            0 => {}
            1 => {
                bytes.extend_from_slice(HTTP2_PREFACE.get(..round % HTTP2_PREFACE.len()).unwrap_or_default());
            }
            _ => bytes.extend_from_slice(HTTP2_PREFACE),
        }
        if round % 3 != 1 {
            bytes.resize_with(4096, || {
                seed ^= seed << 13;
                seed ^= seed >> 7;
                seed ^= seed << 17;
                seed.to_le_bytes().first().copied().unwrap_or_default()
            });
        }
        let mut stream = connect(&socket)?;
        // The daemon may close the connection at any point.
        let _ = stream.write_all(&bytes);
        open.push(stream);
    }
    served(host)?;
    open.into_iter().try_for_each(|stream| is_closed(stream, "a connection with invalid data"))
}

fn idle_connections(host: &Host) -> anyhow::Result<()> {
    setrlimit(Resource::Nofile, Rlimit { current: Some(8192), ..getrlimit(Resource::Nofile) })?;
    let socket = host.see(SOCKET)?;
    let open: Vec<UnixStream> = (0..IDLE).map(|_| connect(&socket)).collect::<anyhow::Result<_>>()?;
    served(host)?;
    let daemon = host.main_pid("blixardd")?;
    let files = host.shell(&format!("ls /proc/{daemon}/fd | wc -l"))?;
    ensure!(files.trim().parse::<usize>()? < 2 * IDLE, "the daemon has {files} files open");
    open.into_iter().try_for_each(|stream| is_closed(stream, "an idle connection"))?;
    served(host)
}

/// The CLI's output is not read, so it blocks and stops reading from the daemon.
fn client_that_never_reads(host: &Host) -> anyhow::Result<()> {
    host.write("/root/chatty/flake.nix", CHATTY, 0o644)?;
    let daemon = host.main_pid("blixardd")?;
    let before = host.memory_kib(&daemon, "VmRSS")?;
    let deaf = "mkfifo -m 600 /root/deaf; sleep infinity < /root/deaf & reader=$!; \
        blixard deploy -L /root/chatty 2> /root/deaf & echo $! $reader";
    let processes = host.shell(&format!("{{ {deaf}; }} 2>/dev/null </dev/null | head -n 1"))?;
    host.await_success("ls /nix/var/log/nix/drvs/*/*chatty.drv*")?;
    (0..20).try_for_each(|_| served(host))?;
    let during = host.memory_kib(&daemon, "VmRSS")?;
    ensure!(
        during < before + MEMORY_KIB,
        "the daemon buffers unread output: {before} KiB before, {during} KiB now"
    );
    served(host)?;
    // The build is blocked on its reader, and is cancelled when that exits.
    host.shell(&format!("kill {}; rm /root/deaf", processes.trim()))?;
    host.await_no_output(IDLE_LIMIT, "pgrep -x yes || true")?;
    served(host)
}

/// Checks that the daemon still serves other clients.
fn served(host: &Host) -> anyhow::Result<()> {
    let list = host.run_ok(&["blixard", "vm", "list"])?;
    ensure!(list.contains("healthy"), "the VM is not listed as healthy: {list}");
    Ok(())
}

fn connect(socket: &Path) -> anyhow::Result<UnixStream> {
    UnixStream::connect(socket).with_context(|| format!("cannot connect to {}", socket.display()))
}

/// Waits until the daemon closes the connection.
fn is_closed(mut stream: UnixStream, what: &str) -> anyhow::Result<()> {
    stream.set_read_timeout(Some(IDLE_LIMIT))?;
    let mut printed = [0; 4096];
    loop {
        match stream.read(&mut printed) {
            Ok(0) => return Ok(()),
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                anyhow::bail!("{what} stays open for more than {} s", IDLE_LIMIT.as_secs())
            }
            // Closed with unread data.
            Err(_) => return Ok(()),
        }
    }
}
