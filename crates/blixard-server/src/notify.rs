//! Notifications of problems.

pub(crate) mod leader;
pub(crate) mod service;
