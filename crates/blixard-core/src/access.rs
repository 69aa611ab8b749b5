//! Access control for the API: the role that each method needs, and the preview of a new policy.
//!
//! [`crate::model::access`] has the policy itself.

mod automation;
pub mod changes;
pub mod methods;
pub mod redact;
