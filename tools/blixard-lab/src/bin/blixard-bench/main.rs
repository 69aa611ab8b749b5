//! Helper processes for benchmarks and end-to-end scenarios. Not shipped; `cargo xtask` starts them.
//!
//! It provides writers that count what a real daemon acknowledges, a leader with simulated hosts, clients of the API
//! listener, and a log file reader.

#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "a command-line tool that measures time and prints results"
)]

mod api_calls;
mod api_client;
mod api_gate;
mod attend;
mod bare_starts;
mod dashboard;
mod every_rpc;
mod idle;
mod logged;
mod network_leader;
mod network_watch;
mod writers;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(name = "blixard-bench", about = "Helper processes for benchmarks")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Start and stop VMs through a daemon, and count the acknowledged writes
    Writers(writers::Arguments),
    /// Print the index and digest of each entry in a log that no daemon has open
    Log { file: std::path::PathBuf },
    /// Run a leader for simulated hosts, and print its idle cost as JSON
    Attended(idle::Arguments),
    /// Run simulated hosts against that leader, and print their grant latencies as JSON
    Attend(attend::Arguments),
    /// Run a leader whose VMs use the cluster network, and move one VM for each line on standard input
    NetworkLeader(idle::Cluster),
    /// Follow that leader's network map for each host, and print the received changes for each line on standard input
    NetworkWatch(network_watch::Arguments),
    /// Run a leader with the dashboard, and time a list of its VMs for each line on standard input
    Dashboard(idle::Cluster),
    /// Time reads and writes with and without the gate, and print the results as JSON
    ApiGate(api_gate::Arguments),
    /// Call a daemon's TLS listener at a fixed rate, and print the results as JSON
    ApiCalls(api_calls::Arguments),
    /// Call every RPC of the local daemon with tokens of each role, and check the responses
    EveryRpc(every_rpc::Arguments),
    /// Start this many sandboxed units that run the program, without a daemon
    BareStarts { count: u32, program: Vec<String> },
}

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(run(arguments.command))
}

async fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Writers(arguments) => writers::run(arguments).await,
        Command::Log { file } => logged::print(&file),
        Command::Attended(arguments) => Box::pin(idle::run(arguments)).await,
        Command::Attend(arguments) => attend::run(arguments).await,
        Command::NetworkLeader(cluster) => Box::pin(network_leader::run(cluster)).await,
        Command::NetworkWatch(arguments) => network_watch::run(arguments).await,
        Command::Dashboard(cluster) => Box::pin(dashboard::run(cluster)).await,
        Command::ApiGate(arguments) => Box::pin(api_gate::run(arguments)).await,
        Command::ApiCalls(arguments) => api_calls::run(arguments).await,
        Command::EveryRpc(arguments) => Box::pin(every_rpc::run(arguments)).await,
        Command::BareStarts { count, program } => bare_starts::run(count, &program).await,
    }
}

/// Reads a line from standard input. Returns false at its end.
async fn next_request() -> anyhow::Result<bool> {
    Ok(tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await?? > 0)
}
