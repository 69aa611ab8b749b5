//! The dashboard's overview of a simulated cluster, alternating with `VmService.List` of the same cluster.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use blixard_e2e::Workspace;

use super::http::Client;
use super::{Size, add_times};
use crate::Outcome;
use crate::helper::Helper;
use crate::outcome::{NO_LIMIT, Rounds};

const LISTEN: &str = "127.0.0.1:27442";
const LIMIT_MS: f64 = 500.0;
/// Longer than the server reuses its observation of the nodes, so that each request pays for a new one.
const PAUSE: Duration = Duration::from_millis(1100);

/// A page, and what it must show.
struct Case {
    name: &'static str,
    path: String,
    nodes: usize,
    /// The name of a node or VM.
    shows: String,
}

pub(super) fn measure(
    workspace: &Workspace,
    program: &Path,
    size: &Size,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    let data = workspace.target().join("bench-observability");
    if data.exists() {
        std::fs::remove_dir_all(&data).context("cannot remove the data of an earlier run")?;
    }
    let (hosts, vms) = (size.simulated_hosts.to_string(), size.simulated_vms.to_string());
    let arguments = ["dashboard", "--listen", LISTEN, "--hosts", &hosts, "--vms", &vms, "--dir"];
    let mut leader = Helper::start("the leader", Command::new(program).args(arguments).arg(&data))?;
    leader.line()?;
    let arguments = ["attend", &format!("http://{LISTEN}"), "--hosts", &hosts, "--report"];
    let heartbeats = Helper::start("the heartbeats", Command::new(program).args(arguments))?;
    let (origin, token, cookies) = (leader.line()?, leader.line()?, data.join("cookies"));
    let client = Client { host: None, origin: &origin, cookies: &cookies.to_string_lossy() };
    client.log_in(&token)?;
    let mut pairs = Vec::new();
    for case in cases(&client, size)? {
        let mut times = Vec::new();
        for _ in 0..size.rounds {
            std::thread::sleep(PAUSE);
            let page = client.get(&case.path)?;
            case.check(&page.body)?;
            times.push(page.took_ms);
            pairs.push((page.took_ms, leader.request()?.parse()?));
        }
        add_times(outcome, case.name, times, LIMIT_MS);
    }
    outcome.add_rounds(&Rounds {
        metric: "a page ÷ VmService.List",
        unit: "ms",
        pairs,
        must: NO_LIMIT,
        goal: 1.0,
    });
    drop((heartbeats, leader));
    std::fs::remove_dir_all(&data).context("cannot remove the leader's log")
}

/// The server is n1, and the hosts are n2 and so on. The first page tells how many nodes a page has.
fn cases(client: &Client<'_>, size: &Size) -> anyhow::Result<[Case; 3]> {
    let mut names: Vec<_> = (1..=size.simulated_hosts + 1).map(|number| format!("n{number}")).collect();
    names.sort();
    let per_page = linked_nodes(&client.get("/")?.body);
    ensure!((2..names.len()).contains(&per_page), "the overview has {per_page} of {} nodes", names.len());
    let (pages, vm) = (names.len().div_ceil(per_page), format!("app-{}", size.simulated_vms - 1));
    let (rest, last) = (names.len() - (pages - 1) * per_page, names.last().context("no nodes")?);
    Ok([
        Case { name: "first page", path: "/".to_owned(), nodes: per_page, shows: "nodes/n10\"".to_owned() },
        Case { name: "search", path: format!("/?q={vm}"), nodes: 1, shows: format!("default/{vm}") },
        Case {
            name: "last page",
            path: format!("/?page={pages}"),
            nodes: rest,
            shows: format!("nodes/{last}\""),
        },
    ])
}

impl Case {
    fn check(&self, html: &str) -> anyhow::Result<()> {
        let (Self { path, nodes, shows, .. }, found) = (self, linked_nodes(html));
        ensure!(found == *nodes, "{path} has {found} nodes instead of {nodes}");
        ensure!(html.contains(shows), "{path} does not contain {shows}");
        ensure!(html.contains("default/app-"), "{path} has no VMs");
        Ok(())
    }
}

fn linked_nodes(html: &str) -> usize {
    let names = html.split("href=\"nodes/").skip(1).filter_map(|rest| rest.split('"').next());
    names.collect::<BTreeSet<_>>().len()
}
