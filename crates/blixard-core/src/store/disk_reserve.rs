//! What stays free on a file system, whoever writes to it: volumes, fetched closures, uploaded sources, builds.
//!
//! The log of a server, journals and Nix's database grow on it, too, and a full one stops the server.

/// Kept free, or half of a small file system.
const RESERVE_BYTES: u64 = 2 << 30;
/// What volumes leave besides: a twentieth. They are promised for good, and fetches come after them.
const PART_BESIDE_VOLUMES: u64 = 20;

/// The size of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// All of it, in bytes.
    pub whole: u64,
    /// What is free of it.
    pub free: u64,
}

impl Space {
    /// What stays free, in bytes.
    #[must_use]
    pub fn reserve(self) -> u64 {
        RESERVE_BYTES.min(self.whole / 2)
    }

    /// What volumes leave free.
    #[must_use]
    pub fn reserve_beside_volumes(self) -> u64 {
        self.reserve().max(self.whole / PART_BESIDE_VOLUMES)
    }

    /// Whether somebody who does not ask before has taken so much of the reserve that he is to be stopped.
    #[must_use]
    pub fn runs_out(self) -> bool {
        self.free < self.reserve() / 2
    }

    /// Whether so much more can be written.
    #[must_use]
    pub fn takes(self, bytes: u64) -> bool {
        bytes.saturating_add(self.reserve()) <= self.free
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn nobody_takes_what_keeps_a_server_alive() {
        let of = |whole, free| Space { whole: whole * GIB, free: free * GIB };
        assert!(of(100, 10).takes(8 * GIB) && !of(100, 10).takes(8 * GIB + 1));
        assert!(of(2, 2).takes(GIB) && !of(2, 2).takes(GIB + 1), "half of a small one");
        assert!(!of(100, 1).takes(0) && !of(100, 10).takes(u64::MAX));
        assert!(of(100, 0).runs_out() && !of(100, 1).runs_out());
    }

    #[test]
    fn volumes_leave_a_part_of_a_large_file_system_besides() {
        let reserve = |gib| Space { whole: gib * GIB, free: 0 }.reserve_beside_volumes();
        assert_eq!([1, 10, 40, 1000].map(reserve), [GIB / 2, 2 * GIB, 2 * GIB, 50 * GIB]);
    }
}
