//! VMs: their lifecycle and history, and sessions in their guests.

pub(crate) mod leader;
pub(crate) mod service;
