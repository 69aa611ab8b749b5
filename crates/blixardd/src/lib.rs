//! `blixardd`, the Blixard daemon. This crate parses the configuration, wires the other crates together, and maps
//! errors to exit codes. It is a library so that the transcripts can use its listeners and metrics.

mod binary_cache;
mod cluster_backup;
mod compose;
mod config;
mod drain;
mod facts;
mod file;
mod host_name;
mod identity;
mod importer;
pub mod metrics;
mod net;
mod notify;
mod recover;
mod rejoin;
mod state_dir;
mod system;
mod traces;
pub mod transport;

use std::error::Error;
use std::io::Write as _;
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::compose::Next;
use crate::config::Config;

/// The Blixard daemon, which evaluates, builds, schedules and runs VMs
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// Configuration file (see docs/reference/blixardd.toml for all keys)
    #[arg(long, value_name = "FILE", default_value = "/etc/blixard/blixardd.toml", value_parser = file::argument())]
    config: PathBuf,
    /// Join a cluster with this token, unless this node has already joined one
    #[arg(long, value_name = "TOKEN")]
    join: Option<String>,
    /// Validate the configuration and exit
    #[arg(long)]
    check_config: bool,
    #[command(subcommand)]
    part: Option<Part>,
}

/// Subcommands. The hidden ones are run by the daemon and its units.
#[derive(Debug, Subcommand)]
enum Part {
    /// Import a closure into the Nix store, with requests on stdin and responses on stdout
    #[command(hide = true)]
    Import(importer::ImportArguments),
    /// Shut down all guests on this host (run by `blixard-drain.service`)
    #[command(hide = true)]
    Drain(drain::DrainArguments),
    /// Answer the DNS queries of this host's guests (run by `blixard-dns.service`)
    #[command(hide = true)]
    Dns {
        /// The address to listen on
        gateway: std::net::Ipv4Addr,
    },
    /// Run a program under another host name (run in restic's sandbox)
    #[command(hide = true)]
    WithHostName(host_name::HostNameArguments),
    /// List or archive a path of the image that standard input serves (run in a sandbox)
    #[command(hide = true)]
    ReadFiles {
        #[arg(long)]
        extract: bool,
    },
    /// Inspect the path of a volume, or prepare the files of a share (run in a unit of its own)
    #[command(hide = true)]
    InspectFiles { request: String },
    /// Make this server the only member of its cluster
    ///
    /// Use this when the other servers are permanently lost, or with --from to restore a backup. Stop the daemon
    /// first. Without --confirm, this only shows which data would be lost and which nodes would be cut off.
    Recover(recover::RecoverArguments),
    /// Return this node to its cluster after a recovery has cut it off, and keep its volumes
    ///
    /// Stop the daemon first. The command checks the token, shuts down the guests on this host, and replaces the
    /// node's keys. The cluster then starts the guests again.
    Rejoin(rejoin::RejoinArguments),
}

/// The exit code `EX_CONFIG`, for errors that a restart cannot fix. systemd does not restart the daemon after it.
const EXIT_CONFIG: u8 = 78;

/// Runs the daemon, or one of its subcommands.
pub fn main() -> ExitCode {
    if let Some(result) = blixard_storage::run_mount_helper() {
        return exit_code(result);
    }
    let arguments = Arguments::parse();
    match &arguments.part {
        Some(Part::Import(arguments)) => return importer::main(arguments),
        Some(Part::Drain(arguments)) => return drain::main(arguments),
        Some(Part::WithHostName(arguments)) => return fail(&host_name::exec(arguments), 1),
        Some(Part::ReadFiles { extract }) => return exit_code(read_files(*extract)),
        Some(Part::InspectFiles { request }) => return exit_code(blixard_storage::inspect_files(request)),
        Some(Part::Dns { gateway }) => return serve_dns(*gateway),
        Some(Part::Recover(_) | Part::Rejoin(_)) | None => {}
    }
    let config = match Config::load(&arguments.config) {
        Ok(config) => config,
        Err(error) => return fail(&error, EXIT_CONFIG),
    };
    let (filter, warning) = config.log.effective_filter();
    if let Some(warning) = warning {
        let _ = writeln!(std::io::stderr(), "blixardd: warning: {}: {warning}", arguments.config.display());
    }
    if arguments.check_config {
        let _ = writeln!(std::io::stdout(), "configuration OK");
        return ExitCode::SUCCESS;
    }
    match &arguments.part {
        Some(Part::Recover(arguments)) => return recover::main(&config, arguments),
        Some(Part::Rejoin(arguments)) => return rejoin::main(&config, arguments),
        _ => {}
    }
    traces::init(&config, &filter);
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(&error, 1),
    };
    match runtime.block_on(compose::run(config, arguments.join)) {
        Ok(Next::Exit) => ExitCode::SUCCESS,
        Ok(Next::Restart) => {
            drop(runtime);
            // If the daemon cannot re-execute itself, systemd restarts the daemon.
            fail(&restart(), 1)
        }
        Err(error) => fail(&error, if error.is_final() { EXIT_CONFIG } else { 1 }),
    }
}

fn serve_dns(gateway: std::net::Ipv4Addr) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    exit_code(runtime.and_then(|runtime| runtime.block_on(blixard_network::dns::serve(gateway))))
}

fn read_files(extracts: bool) -> std::io::Result<()> {
    let path = std::fs::read_to_string(std::env::var_os("BLIXARD_PATH_FILE").unwrap_or_default())?;
    blixard_storage::read_files(&std::io::stdin().as_fd().try_clone_to_owned()?.into(), &path, extracts)
}

fn exit_code(result: Result<(), impl Error>) -> ExitCode {
    result.map_or_else(|error| fail(&error, 1), |()| ExitCode::SUCCESS)
}

/// Replaces this process with a new daemon, which keeps the PID that systemd tracks. Returns only on failure.
#[expect(clippy::disallowed_methods, reason = "this starts no other process")]
fn restart() -> std::io::Error {
    match std::env::current_exe() {
        Ok(program) => std::process::Command::new(program).args(std::env::args_os().skip(1)).exec(),
        Err(error) => error,
    }
}

/// Prints an error and its causes, and returns the exit code.
fn fail(error: &dyn Error, code: u8) -> ExitCode {
    let mut out = std::io::stderr().lock();
    let _ = writeln!(out, "blixardd: error: {error}");
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        let _ = writeln!(out, "  caused by: {cause}");
    }
    ExitCode::from(code)
}
