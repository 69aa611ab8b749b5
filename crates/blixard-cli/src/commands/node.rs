//! `blixard node`.

mod cordon;
mod drain;
mod list;
mod lost;
mod remove;
mod update;

use blixard_api::v1::{Admission, RenameNodeRequest};
use blixard_model::NodeName;
use clap::{Args, Subcommand};

use crate::args::StaleArg;
use crate::args::selector::SelectorArg;
use crate::error::Result;
use crate::session::{Session, call, request_id};
use drain::DrainArgs;
use lost::LostArgs;
use remove::RemoveArgs;
use update::UpdateArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List nodes.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard node list -o wide")]
    List {
        #[command(flatten)]
        labels: SelectorArg,
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Show the details of a node, and the VMs on it.
    #[command(visible_aliases = ["status", "info"], after_help = "Example:\n  blixard node show beta")]
    Show {
        #[command(flatten)]
        node: NodeArg,
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Stop scheduling new VMs on a node. Its current VMs keep running.
    #[command(after_help = "Example:\n  blixard node cordon beta")]
    Cordon(NodeArg),
    /// Allow scheduling on a node again, and cancel its drain.
    #[command(after_help = "Example:\n  blixard node uncordon beta")]
    Uncordon(NodeArg),
    /// Cordon a node and move all its VMs to other hosts.
    ///
    /// Each VM is shut down gracefully and rescheduled. The next move starts when it is healthy. A VM that fits on no
    /// other host, or that has a local volume, stays until the deadline.
    /// Without `--deadline`, the command exits with code 8 as soon as only such VMs are left.
    #[command(after_help = "Example:\n  blixard node drain beta --deadline 30m --max-parallel 2")]
    Drain(DrainArgs),
    /// Run a command for one node after another, such as `nixos-rebuild`, and stop at the first failure.
    ///
    /// The command runs on this machine, with `{node}` replaced by the node's name. Before each node, the other servers
    /// must be able to keep the quorum. After it, the node must be back, and every VM that was healthy must be healthy
    /// again. The leader goes last.
    #[command(after_help = update::EXAMPLES)]
    Update(UpdateArgs),
    /// Declare that a node is powered off, so that its VMs are rescheduled.
    ///
    /// A host is declared lost automatically when its lease expires. Use this command for what a lease does not cover:
    /// VMs that keep running during a network partition, and hosts that held no lease. If the node is still powered on,
    /// two copies of those VMs will run.
    #[command(after_help = "Example:\n  blixard node lost beta --confirm")]
    Lost(LostArgs),
    /// Approve a node's new name, if the policy has logins or labels for the old or the new one.
    ///
    /// Change `node.name` on the node too, or it asks for its configured name again. Other renames need only that.
    #[command(after_help = "Example:\n  blixard node rename beta office")]
    Rename {
        #[command(flatten)]
        node: NodeArg,
        /// The new name.
        #[arg(value_name = "NAME")]
        name: NodeName,
    },
    /// Remove a node from the cluster.
    ///
    /// The node must not run any VMs. A leader transfers leadership first. Afterwards, all nodes reject its
    /// certificate.
    #[command(visible_alias = "rm", after_help = "Example:\n  blixard node remove beta")]
    Remove(RemoveArgs),
}

#[derive(Debug, Args)]
pub(crate) struct NodeArg {
    /// Node name or ID.
    #[arg(value_name = "NODE")]
    pub(crate) node: String,
}

pub(super) async fn run(session: &mut Session<'_>, command: NodeCommand) -> Result {
    match command {
        NodeCommand::List { labels, stale } => list::run(session, &labels.selector, stale.stale).await,
        NodeCommand::Show { node, stale } => list::show(session, &node.node, stale.stale).await,
        NodeCommand::Cordon(args) => cordon::run(session, args.node, Admission::Cordoned).await,
        NodeCommand::Uncordon(args) => cordon::run(session, args.node, Admission::Open).await,
        NodeCommand::Drain(args) if args.move_volumes => {
            remove::warn_of_copies(session, &args.node.node).await;
            drain::volumes::run(session, args).await
        }
        NodeCommand::Drain(args) if args.dry_run => drain::preview(session, &args.node.node).await,
        NodeCommand::Drain(args) => drain::run(session, args).await,
        NodeCommand::Update(args) => Box::pin(update::run(session, &args)).await,
        NodeCommand::Rename { node, name } => rename(session, node.node, &name).await,
        NodeCommand::Lost(args) => lost::run(session, args).await,
        NodeCommand::Remove(args) if args.dry_run => remove::preview(session, &args.node).await,
        NodeCommand::Remove(args) => remove::run(session, &args).await,
    }
}

async fn rename(session: &mut Session<'_>, node: String, name: &NodeName) -> Result {
    let request_id = request_id()?;
    let request = RenameNodeRequest { request_id, node: node.clone(), name: name.to_string() };
    let renamed = session.cluster().rename_node(call(request)).await?.into_inner();
    let json = serde_json::json!({ "node": renamed.name, "nodeId": renamed.node_id });
    session.print_line(&json, format_args!("{node}: renamed to {name}"))
}
