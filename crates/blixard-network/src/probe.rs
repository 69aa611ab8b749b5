//! Tests with packets whether other programs' rules block the guests. Only [`PeerProbe`]'s packets leave the host.
//!
//! Sockets in empty network namespaces stand in for guests and for other machines.

mod forwarding;
mod guest_interfaces;
mod namespace;
mod peer;
mod round;
mod sets;
mod stand_in;
mod traffic;
mod uplink;

pub(crate) use forwarding::{Forwarding, ForwardingProbe};
pub(crate) use peer::PeerProbe;
pub(crate) use traffic::{ClusterProbes, TrafficProbe};
