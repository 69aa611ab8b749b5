//! The Blixard nodes of the benchmark.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use blixard_e2e::wait::{self, Seen};

use super::Load;
use super::group::{Group, Process, Tool};

const NODES: usize = 3;
const PEER_PORT: usize = 24_380;
const CLIENT_PORT: usize = 24_480;
const START_LIMIT: Duration = Duration::from_secs(30);
/// Duration of the load during a snapshot transfer.
const SNAPSHOT_LOAD_MS: u32 = 6_000;

fn peer_address(number: usize) -> String {
    format!("127.0.0.1:{}", PEER_PORT + number)
}

fn endpoint(number: usize) -> String {
    format!("http://127.0.0.1:{}", CLIENT_PORT + number)
}

fn node(tool: &Tool, dir: &Path, number: usize) -> anyhow::Result<Process> {
    let program = tool.path().display().to_string();
    let directory = dir.join(number.to_string()).display().to_string();
    let clients = format!("127.0.0.1:{}", CLIENT_PORT + number);
    let argv =
        ["node", "--id", &(number + 1).to_string(), "--dir", &directory, "--peers", &peer_address(number)];
    let mut argv: Vec<String> = argv.iter().map(|&argument| argument.to_owned()).collect();
    argv.insert(0, program);
    argv.extend(["--clients".to_owned(), clients]);
    if std::env::var_os("BLIXARD_BENCH_CALLER").is_none() {
        argv.push("--own-thread".to_owned());
    }
    Process::start(argv)
}

/// Starts a three-node cluster.
pub(super) fn start(tool: &Tool, dir: &Path) -> anyhow::Result<Group> {
    std::fs::create_dir_all(dir)?;
    let mut processes = Vec::new();
    for number in 0..NODES {
        processes.push(node(tool, dir, number)?);
    }
    let endpoints: Vec<String> = (0..NODES).map(endpoint).collect();
    let first = endpoint(0);
    wait::until("the first Blixard node", START_LIMIT, || {
        Ok(tool
            .run(&["form", &first])
            .map_or_else(|error| Seen::Instead(error.to_string()), |_| Seen::Done(())))
    })?;
    let group = Group { name: "ours", tool: tool.clone(), processes, endpoints, syncs, rejoined };
    group.leader()?;
    for number in 1..NODES {
        add(tool, &first, number)?;
    }
    tool.run(&["voters", &first, "1", "2", "3"])?;
    Ok(group)
}

/// Adds a node, or waits for an existing member to catch up.
fn add(tool: &Tool, leader: &str, number: usize) -> anyhow::Result<()> {
    wait::until("a node to catch up", START_LIMIT, || {
        let added = tool.run(&["add", leader, &(number + 1).to_string(), &peer_address(number)]);
        Ok(added.map_or_else(|error| Seen::Instead(error.to_string()), |_| Seen::Done(())))
    })
}

fn rejoined(tool: &Tool, leader: &str, number: usize, _: &str) -> anyhow::Result<()> {
    add(tool, leader, number)
}

fn syncs(tool: &Tool, endpoint: &str) -> anyhow::Result<f64> {
    let counters: serde_json::Value = serde_json::from_str(&tool.run(&["counters", endpoint])?)?;
    counters
        .get("durable_commits")
        .and_then(serde_json::Value::as_f64)
        .context("the counters have no `durable_commits`")
}

/// Adds a fourth node under load. Returns the seconds until it caught up, and the load results.
pub(super) fn add_fourth(group: &mut Group, leader: usize) -> anyhow::Result<(f64, Load)> {
    let dir = group
        .processes
        .first()
        .and_then(|process| process.argv.iter().skip_while(|argument| *argument != "--dir").nth(1))
        .context("the node has no --dir argument")?;
    let dir = Path::new(dir).parent().context("the node's directory has no parent")?.to_owned();
    let fourth = node(&group.tool, &dir, NODES)?;
    let endpoint = group.endpoint(leader)?.to_owned();
    let measured = std::thread::scope(|scope| {
        let add_metric = scope.spawn(|| group.load(leader, 16, 0, SNAPSHOT_LOAD_MS));
        let begun = Instant::now();
        add(&group.tool, &endpoint, NODES)?;
        let seconds = begun.elapsed().as_secs_f64();
        let load = add_metric.join().map_err(|_| anyhow::anyhow!("the load thread panicked"))??;
        anyhow::Ok((seconds, load))
    });
    group.processes.push(fourth);
    measured
}
