//! The commands on HAProxy's sockets. See "Unix Socket commands" and "Master CLI" in its management guide.

use std::io;
use std::time::Duration;

use blixard_core::network::haproxy::{SOCKET_DIR, parse_backend};
use blixard_core::ports::ingress::Responses;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);
/// A reload reads every certificate.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The proxy faces the Internet, so its replies are bounded.
const REPLY_MAX: u64 = 16 << 20;
/// A line must fit HAProxy's buffer of 16 KiB.
const COMMANDS_PER_LINE: usize = 24;

/// The process that accepts connections.
pub(super) struct Worker {
    pub(super) pid: u32,
    pub(super) fingerprint: String,
}

async fn send(socket: &str, command: &str, limit: Duration) -> io::Result<String> {
    let exchange = async {
        let mut stream = UnixStream::connect(format!("{SOCKET_DIR}/{socket}.sock")).await?;
        stream.write_all(format!("{command}\n").as_bytes()).await?;
        stream.shutdown().await?;
        let mut reply = Vec::new();
        stream.take(REPLY_MAX).read_to_end(&mut reply).await?;
        Ok(String::from_utf8_lossy_owned(reply))
    };
    timeout(limit, exchange).await?
}

pub(super) async fn worker() -> Option<Worker> {
    let info = send("worker", "show info", COMMAND_TIMEOUT).await.ok()?;
    let value = |key: &str| info.lines().find_map(|line| line.strip_prefix(key));
    Some(Worker { pid: value("Pid: ")?.parse().ok()?, fingerprint: value("description: ")?.to_owned() })
}

pub(super) async fn await_worker() -> Option<Worker> {
    let poll = async {
        loop {
            match worker().await {
                Some(worker) => return worker,
                None => sleep(POLL_INTERVAL).await,
            }
        }
    };
    timeout(COMMAND_TIMEOUT, poll).await.ok()
}

/// Returns once the new worker has started. After a failure, the previous one keeps serving.
pub(super) async fn reload() -> Result<(), String> {
    let reply = send("master", "reload", RELOAD_TIMEOUT).await.map_err(|error| error.to_string())?;
    if reply.starts_with("Success=1") {
        return Ok(());
    }
    // Each alert begins with a process ID, which would make the same failure look new.
    let alerts = reply.lines().filter_map(|line| Some(line.strip_prefix("[ALERT]")?.split_once(": ")?.1));
    Err(alerts.collect::<Vec<_>>().join("; "))
}

pub(super) async fn set_health(servers: impl Iterator<Item = (&String, &bool)>) -> Result<(), String> {
    let command = |(server, is_healthy): (&String, &bool)| {
        format!("set server {server} state {}", if *is_healthy { "ready" } else { "maint" })
    };
    for commands in servers.map(command).collect::<Vec<_>>().chunks(COMMANDS_PER_LINE) {
        let reply = send("worker", &commands.join(";"), COMMAND_TIMEOUT).await;
        let reply = reply.unwrap_or_else(|error| error.to_string());
        if !reply.trim().is_empty() {
            return Err(format!("HAProxy does not accept a change of health: {}", reply.trim()));
        }
    }
    Ok(())
}

/// Ends the requests and tunnels of some backends in the workers that a reload has replaced. Those workers refuse all commands
/// for a backend or a server.
pub(super) async fn end_earlier_connections(is_closed: impl Fn(&str) -> bool) -> Result<(), String> {
    let master = async |command: &str| {
        let reply = send("master", command, COMMAND_TIMEOUT).await;
        reply.map_err(|error| {
            format!("HAProxy does not end the connections that a new guard forbids: {error}")
        })
    };
    for pid in old_workers(&master("show proc").await?) {
        let listed = master(&format!("@!{pid} show sess")).await?;
        let closed = listed.lines().filter_map(stream).filter(|(_, backend)| is_closed(backend));
        let commands: Vec<_> = closed.map(|(id, _)| format!("@!{pid} shutdown session {id}")).collect();
        for line in commands.chunks(COMMANDS_PER_LINE) {
            // The stream or its worker may have ended.
            master(&line.join("; ")).await?;
        }
    }
    Ok(())
}

/// The ID and the backend in a line of `show sess`.
fn stream(line: &str) -> Option<(&str, &str)> {
    let (id, fields) = line.split_once(": ")?;
    let is_id = id.strip_prefix("0x")?.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_id.then_some((id, fields.split(' ').find_map(|field| field.strip_prefix("be="))?))
}

fn old_workers(processes: &str) -> Vec<u32> {
    let section = processes.lines().skip_while(|line| *line != "# old workers").skip(1);
    section.map_while(|line| line.split_whitespace().next()?.parse().ok()).collect()
}

pub(super) async fn responses() -> Option<Vec<Responses>> {
    // 2 selects the backends.
    parse_responses(&send("worker", "show stat -1 2 -1", COMMAND_TIMEOUT).await.ok()?)
}

fn parse_responses(table: &str) -> Option<Vec<Responses>> {
    let mut lines = table.lines();
    let first = lines.next()?.split(',').position(|column| column == "hrsp_1xx")?;
    let row = |line: &str| {
        let cells: Vec<&str> = line.split(',').collect();
        let (workload, port) = parse_backend(cells.first()?)?;
        let classes = std::array::from_fn(|at| {
            cells.get(first + at).and_then(|cell| cell.parse().ok()).unwrap_or_default()
        });
        Some(Responses { workload, port: port.to_owned(), classes })
    };
    Some(lines.filter_map(row).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_workers_are_those_of_their_section() {
        let current = "#<PID> <type>\n7 master\n# workers\n30 worker\n";
        let reloaded = format!("{current}# old workers\n20 worker\n10 worker\n# programs\n5 a\n");
        assert_eq!(old_workers(&reloaded), [20, 10]);
        assert_eq!(old_workers(current), [0; 0]);
    }

    #[test]
    fn stream_has_an_id_and_a_backend() {
        let line = "0x7f25b289cc00: proto=tcpv4 src=192.168.77.2:47952 fe=http be=hr:wiki:http srv=wiki";
        assert_eq!(stream(line), Some(("0x7f25b289cc00", "hr:wiki:http")));
        assert_eq!(stream("0x1; reload: be=hr:wiki:http"), None);
    }

    #[test]
    fn responses_are_read_by_column_name() {
        let table = "# pxname,svname,hrsp_1xx,hrsp_2xx,hrsp_3xx,hrsp_4xx,hrsp_5xx,hrsp_other\n\
                     to_https,BACKEND,0,0,9,0,0,0\nshop:web:http,BACKEND,1,2,3,4,5,6\n\n";
        let expected = Responses {
            workload: "shop/web".parse().unwrap(),
            port: "http".into(),
            classes: [1, 2, 3, 4, 5],
        };
        assert_eq!(parse_responses(table), Some(vec![expected]));
        assert_eq!(parse_responses("Unknown command\n"), None);
    }
}
