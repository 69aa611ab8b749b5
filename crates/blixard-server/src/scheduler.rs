//! Explanations of placements, rebalancing and standby copies.

pub(crate) mod leader;
pub(crate) mod service;
