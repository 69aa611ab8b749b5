//! `testhost image | up | enter | down`: persistent test hosts for manual testing.

use std::process::ExitCode;

use anyhow::Context as _;
use blixard_e2e::Workspace;
use blixard_e2e::image::Image;
use blixard_e2e::test_cluster::{Lifetime, TestCluster};

use crate::step;

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Build the root file system of the test hosts, unless it is up to date
    Image,
    /// Boot hosts named n1, n2 …, without Blixard
    Up {
        /// Number of hosts
        #[arg(default_value_t = 1)]
        count: usize,
    },
    /// Open a shell on a host, or run one command
    Enter {
        /// Host name
        #[arg(default_value = "n1")]
        host: String,
        /// The command to run
        #[arg(last = true)]
        command: Vec<String>,
    },
    /// Stop and remove the hosts
    Down,
}

pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    let workspace = Workspace::here()?;
    match command {
        Command::Image => Image::ready(&workspace, &mut step::say).map(|_| ExitCode::SUCCESS),
        Command::Up { count } => up(&workspace, count),
        Command::Enter { host, command } => enter(&workspace, &host, &command),
        Command::Down => {
            TestCluster::detached(&workspace)?.end()?;
            step::say("the test hosts were removed");
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn up(workspace: &Workspace, count: usize) -> anyhow::Result<ExitCode> {
    let image = Image::ready(workspace, &mut step::say)?;
    let test_cluster = step::step("booting test hosts", || {
        TestCluster::start(workspace, &image, count, Lifetime::Detached)
    })?;
    for host in test_cluster.hosts() {
        println!("{}  {}", host.name(), host.address());
    }
    explain();
    Ok(ExitCode::SUCCESS)
}

/// Prints how to use and stop the hosts.
pub(crate) fn explain() {
    println!("enter a host:  cargo xtask testhost enter n1 [-- COMMAND…]");
    println!("stop them all: cargo xtask testhost down");
}

fn enter(workspace: &Workspace, host: &str, command: &[String]) -> anyhow::Result<ExitCode> {
    let test_cluster = TestCluster::detached(workspace)?;
    let argv: Vec<&str> = if command.is_empty() {
        vec!["bash", "--login"]
    } else {
        command.iter().map(String::as_str).collect()
    };
    let status = test_cluster.host_named(host)?.attach(&argv)?;
    let code = status.code().context("the command was killed")?;
    Ok(ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX)))
}
