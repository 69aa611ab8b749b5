//! A test tool that serves and fetches closures without a cluster, and corrupts them on request.
//!
//! Scenarios and benchmarks run it on test hosts. It uses the daemon's own server, fetcher and importer, and adds peers
//! that are given by address and malicious peers.

#![allow(clippy::print_stdout, reason = "scenarios read its output")]

mod fetch;
mod lie;
mod make;
mod serve;
mod store;

use std::path::PathBuf;
use std::process::ExitCode;

use blixard_closure::{ImporterOptions, isolate, run_importer};
use blixard_model::StorePath;
use clap::{Parser, Subcommand};

#[derive(Debug, Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Prints the reference of a path's closure as JSON.
    Reference {
        /// The closure's root path.
        path: StorePath,
    },
    /// Creates a closure with deterministic contents in the store, and prints its root.
    Make(make::MakeArguments),
    /// Serves the closures that are rooted under gcroots/blixard.
    Serve(serve::ServeArguments),
    /// Fetches a closure.
    Fetch(fetch::FetchArguments),
    /// Runs the importer. `fetch` starts it.
    Import,
}

fn main() -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse();
    if matches!(arguments.command, Command::Import) {
        return import();
    }
    tracing_subscriber::fmt().with_ansi(false).without_time().with_writer(std::io::stderr).init();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        match arguments.command {
            Command::Reference { path } => println!("{}", store::reference(path).await?),
            Command::Make(arguments) => make::run(&arguments)?,
            Command::Serve(arguments) => serve::run(arguments).await?,
            Command::Fetch(arguments) => return fetch::run(arguments).await,
            Command::Import => {}
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// Runs the importer as `blixardd import` does.
fn import() -> anyhow::Result<ExitCode> {
    isolate()?;
    let options =
        ImporterOptions { nix_store: PathBuf::from("nix-store"), nix_daemon: PathBuf::from("nix-daemon") };
    run_importer(&options, std::io::stdin().lock(), std::io::stdout().lock())?;
    Ok(ExitCode::SUCCESS)
}
