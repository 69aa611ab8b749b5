//! Arguments of `blixard cluster network` and `blixard network`.

use blixard_types::network::AddressRange;
use clap::Subcommand;

use super::StaleArg;

/// Enable and inspect the network that gives VMs addresses and names.
#[derive(Debug, Clone, Copy, Subcommand)]
pub(crate) enum ClusterNetworkCommand {
    /// Turn on the cluster network, or change its address range.
    ///
    /// New clusters start with the network enabled. A running VM gets its address at its next restart. The range must
    /// not overlap a route of any host, and cannot change while a VM with an address is on a host.
    #[command(after_help = "Example:\n  blixard cluster network enable --range 10.99.0.0/16")]
    Enable {
        /// IPv4 range for VMs and hosts, from /8 to /24. By default, the current range or 10.213.0.0/16.
        #[arg(long, value_name = "CIDR")]
        range: Option<AddressRange>,
    },
    /// Show the address range, how much of it is used, and each host's tunnel.
    #[command(after_help = "Example:\n  blixard cluster network status")]
    Status(StaleArg),
}

#[derive(Debug, Clone, Copy, Subcommand)]
pub(crate) enum NetworkCommand {
    /// Test the tunnel between every pair of hosts, and name the cause of each failure.
    ///
    /// Each host also checks its own setup. Tunnels exist only while some VM has an address. The exit code is 8 if there
    /// is a problem.
    #[command(after_help = "Example:\n  blixard network check")]
    Check,
}
