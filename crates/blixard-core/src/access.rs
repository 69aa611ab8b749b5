//! Access control for the API: the role that each method needs, and the preview of a new policy.
//!
//! [`crate::model::access`] has the policy itself.

pub mod changes;
pub mod methods;
