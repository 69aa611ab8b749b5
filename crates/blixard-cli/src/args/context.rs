//! Arguments of `blixard context`.

use std::path::PathBuf;

use clap::Subcommand;

use crate::context::{ContextName, SshUrl};

const ADD_HELP: &str = "\
Examples:
  blixard context add prod ssh://alice@alpha.example.org
  blixard context add lab ssh://root@192.0.2.7:2222
  blixard context add staging --token-file alice.token";

#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// Add a context that reaches a cluster over SSH or with an API token.
    ///
    /// Over SSH, the account must be root or a member of the group `blixard` on that node. Keys, jump hosts and host
    /// aliases come from your SSH configuration. A token is copied into the contexts file, and replaces an earlier token
    /// of the same cluster. This command does not connect, and does not change the current context.
    #[command(after_help = ADD_HELP)]
    Add {
        /// Name of the context.
        #[arg(value_name = "NAME")]
        name: ContextName,
        /// Address of the node: `ssh://[USER@]HOST[:PORT]`, followed by the path of the daemon's socket if it is not
        /// the default.
        #[arg(value_name = "URL", required_unless_present = "token_file")]
        url: Option<SshUrl>,
        /// Read a token of `blixard token create` from this file, or from standard input if it is `-`.
        #[arg(long, value_name = "FILE", conflicts_with = "url")]
        token_file: Option<PathBuf>,
    },
    /// List the contexts, and mark the one that commands use.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard context list")]
    List,
    /// Set the context that commands use by default.
    #[command(after_help = "Examples:\n  blixard context use prod\n  blixard context use local")]
    Use {
        /// Name of the context, or `local` for the daemon on this machine.
        #[arg(value_name = "NAME")]
        name: ContextName,
    },
    /// Remove a context. The cluster is not affected.
    #[command(visible_alias = "rm", after_help = "Example:\n  blixard context remove lab")]
    Remove {
        /// Name of the context.
        #[arg(value_name = "NAME")]
        name: ContextName,
    },
}
