//! Rebalancing: [`plan`] chooses the moves, and [`execute`] starts them a few at a time.

pub mod execute;
pub mod plan;
