//! The network map, and the requests that the ingress has logged.

pub(crate) mod service;
pub(crate) mod status;
