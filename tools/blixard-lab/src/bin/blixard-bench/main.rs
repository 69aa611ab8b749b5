//! Helper processes for benchmarks and end-to-end scenarios. Not shipped; `cargo xtask` starts them.
//!
//! It provides writers that count what a real daemon acknowledges, a leader with simulated hosts, a client that calls
//! every RPC, and a log file reader.

#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "a command-line tool that measures time and prints results"
)]

mod api_client;
mod attend;
mod every_rpc;
mod idle;
mod logged;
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
    /// Call every RPC of the local daemon with tokens of each role, and check the responses
    EveryRpc(every_rpc::Arguments),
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
        Command::EveryRpc(arguments) => Box::pin(every_rpc::run(arguments)).await,
    }
}
