//! `nix run .#dev`: runs a flake's VMs on a private node, without root and without installing anything.
//!
//! ```text
//! main → watch, sandbox, nodes → node → container, ports, store, client → needs, home, machine, sources → program, error
//! ```
//! The node is a NixOS container with the ordinary module, in a user namespace. This program starts it, connects it to
//! the machine's Nix and loopback address, and uses it through the `blixard` command. See docs/design/dev.md.

mod client;
mod container;
mod error;
#[cfg(test)]
mod fake;
mod home;
mod machine;
mod needs;
mod node;
mod nodes;
mod ports;
mod program;
mod protected;
mod sandbox;
mod sources;
mod store;
mod watch;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::client::Client;
use crate::error::{Error, Result, print_status};
use crate::home::Home;
use crate::node::Template;

/// Run this flake's VMs on this machine, and deploy again when a file is saved.
///
/// The VMs run on a private node that ends with this command. Their volumes and secrets are kept for the next run.
#[derive(Debug, Default, Parser)]
#[command(
    name = "nix run .#dev --",
    bin_name = "nix run .#dev --",
    args_conflicts_with_subcommands = true,
    disable_help_subcommand = true,
    after_help = "Any other command is passed to `blixard`, for the running node:\n  nix run .#dev -- vm exec db\n  nix run .#dev -- secret set api-key < key.txt"
)]
struct Arguments {
    /// Run only this VM. May be repeated.
    #[arg(long, value_name = "VM")]
    only: Vec<String>,
    /// Let a new volume start empty although the flake stops using another, as after a rename without `renamedFrom`.
    #[arg(long, conflicts_with_all = ["list", "reset"])]
    start_empty: bool,
    /// List your private nodes with their flakes, and exit.
    #[arg(long, conflicts_with_all = ["only", "reset"])]
    list: bool,
    /// Delete this flake's private node, or the named one, with its volumes and secrets, and exit.
    #[arg(long, value_name = "NODE", conflicts_with = "only")]
    #[expect(clippy::option_option, reason = "clap's form of a flag with an optional value")]
    reset: Option<Option<String>>,
    /// Confirm `--reset`. Otherwise it only names the node.
    #[arg(short = 'y', long, visible_alias = "yes", requires = "reset")]
    confirm: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a shell or a command in a fresh guest that has the current directory at /work, and discard the guest.
    ///
    /// The exit code is that of the command, or 125 if the guest could not be started.
    Run {
        /// The VM's name in the flake.
        vm: String,
        /// The program and its arguments, after `--`.
        #[arg(last = true)]
        command: Vec<String>,
    },
    #[command(external_subcommand)]
    Blixard(Vec<OsString>),
}

/// The flags of `blixard` that choose its output. They may precede its command.
const OUTPUT_FLAGS: [&str; 5] = ["--json", "--output", "-o", "--quiet", "-q"];

impl Arguments {
    /// `words` begins with the program's name.
    fn from_words(words: Vec<OsString>) -> Self {
        let first = words.get(1).and_then(|word| word.to_str()?.split('=').next());
        if first.is_some_and(|flag| OUTPUT_FLAGS.contains(&flag)) {
            let command = Command::Blixard(words.into_iter().skip(1).collect());
            return Self { command: Some(command), ..Self::default() };
        }
        Self::parse_from(words)
    }
}

/// Unlike 1, it is unlikely to be the status of a command in a guest.
const FAILED: u8 = 125;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments = Arguments::from_words(std::env::args_os().collect());
    ExitCode::from(Box::pin(run(arguments)).await.unwrap_or_else(|error| {
        print_status(&error.report());
        FAILED
    }))
}

async fn run(arguments: Arguments) -> Result<u8> {
    let flake = from_app("BLIXARD_DEV_FLAKE")?;
    let home = Home::of(&flake)?;
    let is_in_store = flake.starts_with(blixard_model::STORE_DIR);
    match arguments.command {
        Some(Command::Run { vm, command }) => {
            let source = if is_in_store { from_app("BLIXARD_FLAKE")? } else { ".".into() };
            sandbox::run(template()?, &flake, &home, &format!("{}#{vm}", source.display()), &command).await
        }
        None if arguments.list => nodes::list(&home).map(|()| 0),
        None if let Some(Some(name)) = &arguments.reset => {
            nodes::reset(&home, Some(name), arguments.confirm).await.map(|()| 0)
        }
        // Such a copy cannot be edited, and each version of it would get a node of its own.
        _ if is_in_store => Err(Error::NotInFlakeDirectory),
        Some(Command::Blixard(words)) => Client::of(&home.runtime).pass_on(&words).await,
        None if arguments.reset.is_some() => nodes::reset(&home, None, arguments.confirm).await.map(|()| 0),
        None => {
            let options = watch::Options { only: &arguments.only, starts_empty: arguments.start_empty };
            watch::run(template()?, &flake, &home, options).await.map(|()| 0)
        }
    }
}

fn template() -> Result<Template> {
    Template::read(&from_app("BLIXARD_DEV_NODE")?)
}

fn from_app(variable: &'static str) -> Result<PathBuf> {
    std::env::var_os(variable).map(PathBuf::from).ok_or(Error::NotFromApp(variable))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Option<Command> {
        Arguments::from_words(line.split(' ').map(OsString::from).collect()).command
    }

    #[test]
    fn words_after_the_separator_belong_to_the_guest() {
        let Some(Command::Run { vm, command }) = parse("dev run box -- make --reset") else { panic!() };
        assert_eq!(vm, "box");
        assert_eq!(command, ["make", "--reset"]);
    }

    #[test]
    fn output_flag_may_precede_the_command() {
        let Some(Command::Blixard(words)) = parse("dev --output=json vm list") else { panic!() };
        assert_eq!(words, ["--output=json", "vm", "list"]);
    }

    #[test]
    fn unknown_command_keeps_its_flags() {
        let Some(Command::Blixard(words)) = parse("dev vm exec db -- ls -l") else { panic!() };
        assert_eq!(words, ["vm", "exec", "db", "--", "ls", "-l"]);
    }
}
