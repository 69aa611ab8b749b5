//! The free space reserve of a file system. It applies to volumes, fetched closures, uploaded sources and builds.
//!
//! A server's Raft log, the journal and the Nix database grow there too, and a full disk stops the server.

/// Disk space that must stay free. On a small file system, half of its size is reserved instead.
const RESERVE_BYTES: u64 = 2 << 30;
/// Volumes must leave at least a twentieth of the file system free, because their space is committed permanently and
/// closure downloads need space too.
const PART_BESIDE_VOLUMES: u64 = 20;

/// The size and free space of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Total size of the file system, in bytes.
    pub whole: u64,
    /// Free space of the file system, in bytes.
    pub free: u64,
}

impl Space {
    /// The disk space that must stay free on this file system, in bytes.
    pub fn reserve(self) -> u64 {
        RESERVE_BYTES.min(self.whole / 2)
    }

    /// The disk space that volumes must leave free on this file system, in bytes.
    pub fn reserve_beside_volumes(self) -> u64 {
        self.reserve().max(self.whole / PART_BESIDE_VOLUMES)
    }

    /// Whether half of the disk space that must stay free is used up, so that a writer that does not check beforehand,
    /// such as a build, must be stopped.
    pub fn runs_out(self) -> bool {
        self.free < self.reserve() / 2
    }

    /// Whether `bytes` can be written while leaving the reserved disk space free.
    pub fn takes(self, bytes: u64) -> bool {
        bytes.saturating_add(self.reserve()) <= self.free
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn writes_leave_reserve_free() {
        let of = |whole, free| Space { whole: whole * GIB, free: free * GIB };
        assert!(of(100, 10).takes(8 * GIB) && !of(100, 10).takes(8 * GIB + 1));
        assert!(of(2, 2).takes(GIB) && !of(2, 2).takes(GIB + 1), "a small file system reserves half");
        assert!(!of(100, 1).takes(0) && !of(100, 10).takes(u64::MAX));
        assert!(of(100, 0).runs_out() && !of(100, 1).runs_out());
    }

    #[test]
    fn volumes_leave_share_of_large_file_system() {
        let reserve = |gib| Space { whole: gib * GIB, free: 0 }.reserve_beside_volumes();
        assert_eq!([1, 10, 40, 1000].map(reserve), [GIB / 2, 2 * GIB, 2 * GIB, 50 * GIB]);
    }
}
