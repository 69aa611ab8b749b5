//! Users, tenants and API tokens.

pub(crate) mod service;
pub(crate) mod status;
