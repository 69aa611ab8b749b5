//! etcd from Debian's package, unpacked under `target/` rather than installed.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use blixard_e2e::Workspace;

use super::group::{Group, Process, Tool};
use crate::step;

/// A Debian release that packages etcd 3.5.
const RELEASE: &str = "trixie";
const PACKAGE: &str = "etcd-server";
const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";
const NODES: usize = 3;
const PEER_PORT: usize = 23_380;
const CLIENT_PORT: usize = 23_480;

/// Returns the path of etcd, downloading it with apt from this machine's mirror if needed.
pub(super) fn program(workspace: &Workspace) -> anyhow::Result<PathBuf> {
    let dir = workspace.target().join("bench/etcd");
    let program = dir.join("root/usr/bin/etcd");
    if !program.exists() {
        step::step("fetching etcd", || fetch(&dir))?;
    }
    let version = output(Command::new(&program).arg("--version"))?;
    step::say(version.lines().next().unwrap_or_default());
    Ok(program)
}

fn fetch(dir: &Path) -> anyhow::Result<()> {
    for part in ["state/lists/partial", "cache/archives/partial"] {
        fs::create_dir_all(dir.join(part))?;
    }
    let mirrors = output(Command::new("apt-get").args([
        "indextargets",
        "--format",
        "$(REPO_URI)",
        "Created-By: Packages",
        "Origin: Debian",
    ]))?;
    let mirror = mirrors.lines().next().context("apt has no Debian mirror; run `apt-get update`")?;
    let sources = dir.join("sources.list");
    fs::write(&sources, format!("deb [signed-by={KEYRING}] {mirror} {RELEASE} main\n"))?;
    let options = [
        format!("Dir::Etc::SourceList={}", sources.display()),
        format!("Dir::Etc::SourceParts={}", dir.join("none").display()),
        format!("Dir::State={}", dir.join("state").display()),
        format!("Dir::Cache={}", dir.join("cache").display()),
    ];
    let apt = |arguments: &[&str]| {
        let options = options.iter().flat_map(|option| ["-o", option]);
        output(Command::new("apt-get").args(options).args(arguments).current_dir(dir))
    };
    apt(&["update"])?;
    apt(&["download", PACKAGE])?;
    let mut files = fs::read_dir(dir)?.filter_map(|found| Some(found.ok()?.path()));
    let package = files.find(|path| path.extension().is_some_and(|extension| extension == "deb"));
    let package = package.context("apt did not download a package")?;
    output(Command::new("dpkg-deb").arg("-x").arg(package).arg(dir.join("root"))).map(drop)
}

fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("cannot start {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Starts a three-node cluster with etcd's default settings.
pub(super) fn start(tool: &Tool, program: &Path, dir: &Path) -> anyhow::Result<Group> {
    fs::create_dir_all(dir)?;
    let peer = |number: usize| format!("http://127.0.0.1:{}", PEER_PORT + number);
    let endpoint = |number: usize| format!("http://127.0.0.1:{}", CLIENT_PORT + number);
    let all: Vec<String> = (0..NODES).map(|number| format!("n{number}={}", peer(number))).collect();
    let mut processes = Vec::new();
    for number in 0..NODES {
        let directory = dir.join(number.to_string()).display().to_string();
        let flags = [
            ("name", format!("n{number}")),
            ("data-dir", directory),
            ("listen-peer-urls", peer(number)),
            ("initial-advertise-peer-urls", peer(number)),
            ("listen-client-urls", endpoint(number)),
            ("advertise-client-urls", endpoint(number)),
            ("initial-cluster", all.join(",")),
            ("initial-cluster-state", "new".to_owned()),
            ("log-level", "error".to_owned()),
        ];
        let mut argv = vec![program.display().to_string()];
        argv.extend(flags.into_iter().map(|(name, value)| format!("--{name}={value}")));
        processes.push(Process::start(argv)?);
    }
    let endpoints = (0..NODES).map(endpoint).collect();
    let group = Group { name: "etcd", tool: tool.clone(), processes, endpoints, syncs, rejoined };
    group.leader()?;
    Ok(group)
}

/// Followers forward writes, so a successful write shows that the node has rejoined.
fn rejoined(tool: &Tool, _: &str, _: usize, endpoint: &str) -> anyhow::Result<()> {
    let load = ["load", "--endpoint", endpoint, "--callers", "1", "--measure-ms", "300"];
    blixard_e2e::wait::until("etcd to rejoin", std::time::Duration::from_secs(30), || {
        use blixard_e2e::wait::Seen;
        Ok(tool.run(&load).map_or_else(|error| Seen::Instead(error.to_string()), |_| Seen::Done(())))
    })
}

/// Reads the fsync count from etcd's metrics.
fn syncs(_: &Tool, endpoint: &str) -> anyhow::Result<f64> {
    let address = endpoint.trim_start_matches("http://");
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())?;
    let mut metrics = String::new();
    stream.read_to_string(&mut metrics)?;
    let line =
        metrics.lines().find_map(|line| line.strip_prefix("etcd_disk_wal_fsync_duration_seconds_count "));
    Ok(line.context("etcd's metrics have no fsync count")?.trim().parse()?)
}
