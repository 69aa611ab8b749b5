//! The nodes of the cluster: joining, membership and status.

pub(crate) mod leader;
pub(crate) mod service;
pub(crate) mod status;
