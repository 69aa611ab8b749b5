//! The nodes of the cluster: their admission, certificates and versions, Raft voters, and recovery after the loss of
//! quorum.

pub(crate) mod apply;
pub(crate) mod command;
pub mod directory;
pub(crate) mod error;
pub mod membership;
pub mod recovery;
pub mod rules;
pub mod state;
