//! The objects of the cluster that several commands read or print, with their JSON form.

pub(crate) mod api_token;
pub(crate) mod copies;
pub(crate) mod deployment;
pub(crate) mod diff;
pub(crate) mod event;
pub(crate) mod failover;
pub(crate) mod generation;
pub(crate) mod group;
pub(crate) mod log;
pub(crate) mod node;
pub(crate) mod operation;
pub(crate) mod problem;
pub(crate) mod spec;
pub(crate) mod status;
pub(crate) mod vm;
pub(crate) mod vm_table;
pub(crate) mod volume;
