//! Deployments in progress and their history.

pub(crate) mod service;
pub(crate) mod status;
