//! The versioned rules.

pub mod retention;
pub mod upgrade;
