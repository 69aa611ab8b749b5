//! The certificates of domains.

pub(crate) mod leader;
pub(crate) mod status;
