//! Connects the services to the [transport](crate::transport): who may call, how a node reaches the servers, and joining a cluster.

pub(crate) mod cluster;
pub(crate) mod join;
pub(crate) mod metrics_listener;
pub(crate) mod servers;
pub(crate) mod socket;
