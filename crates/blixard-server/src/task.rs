//! Tasks and their schedules.

pub(crate) mod leader;
pub(crate) mod service;
pub(crate) mod status;
