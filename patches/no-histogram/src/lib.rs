//! Replaces openraft's dependency `base2histogram`, whose first histogram allocates 26 MB of lookup tables.
//!
//! Without its feature `runtime-stats`, openraft uses only this type. That feature does not compile against this crate.

use std::fmt;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("not recorded")
    }
}
