//! VMs: their generations and lifecycle, and their hosts' reports.

pub(crate) mod apply;
pub(crate) mod command;
pub mod rules;
pub mod state;
