//! Tasks and their runs.

pub(crate) mod apply;
pub(crate) mod command;
pub(crate) mod error;
pub(crate) mod state;
