//! Secrets, and the rotation of their key.

pub(crate) mod leader;
pub(crate) mod service;
pub(crate) mod status;
