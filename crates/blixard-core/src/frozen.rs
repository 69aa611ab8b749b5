//! The planners that `apply` runs for commands that do not carry their decision.
//!
//! Released logs contain such commands, so for their entries these planners must decide the same in every release. Add no
//! planner here. A new command carries the leader's decision, as `Place` does, and `apply` only checks it.

pub(crate) mod placement;
pub mod rollout;
