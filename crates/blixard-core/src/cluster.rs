//! Membership of the cluster: Raft voters, the node directory, and recovery after the loss of quorum.

pub mod directory;
pub mod membership;
pub mod recovery;
