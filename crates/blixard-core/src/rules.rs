//! The versioned rules.

pub mod retention;
