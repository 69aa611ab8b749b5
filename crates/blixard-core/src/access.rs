//! Access control for the API: users, tenants and quotas, the role that each method needs, and the preview of a policy.

pub(crate) mod apply;
mod automation;
pub mod changes;
pub(crate) mod command;
pub(crate) mod error;
pub mod methods;
pub mod redact;
pub(crate) mod rules;
pub mod state;
