//! Arguments of `blixard cluster failover`.

use clap::Subcommand;

/// Pause or resume failover, for planned work on the network.
#[derive(Debug, Clone, Copy, Subcommand)]
pub(crate) enum FailoverCommand {
    /// Keep all VMs running where they are, even on hosts that lose contact with the cluster.
    ///
    /// Leases have no deadline until you resume, and no host is declared lost automatically. The VMs of a host that
    /// fails meanwhile stay down until it is back, or until you run `blixard node lost`.
    #[command(after_help = "Example:\n  blixard cluster failover pause")]
    Pause,
    /// Fence and fail over the VMs of unreachable hosts again.
    ///
    /// A host can be declared lost automatically only after it has confirmed a new lease deadline. This also ends a
    /// pause that a server began when it shut down.
    #[command(after_help = "Example:\n  blixard cluster failover resume")]
    Resume,
    /// Show whether failover is paused, and which hosts cannot fail over.
    #[command(after_help = "Example:\n  blixard cluster failover status")]
    Status,
}
