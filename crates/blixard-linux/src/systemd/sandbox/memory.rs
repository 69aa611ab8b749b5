//! The fallback for `MemoryMax` on machines whose cgroup v2 hierarchy has no memory controller.
//!
//! systemd accepts `MemoryMax` there, but nothing enforces it. `LimitDATA` takes its place. That limit
//! also counts address space that is only reserved, so it is not set where the controller exists.

/// The controllers of the cgroup v2 hierarchy, separated by spaces.
const CONTROLLERS: &str = "/sys/fs/cgroup/cgroup.controllers";

/// Extra address space allowed to a sandboxed program for thread stacks and allocator arenas.
const STACKS_AND_ARENAS: u64 = 256 << 20;

/// The evaluator of Nix 2.35 reserves two regions of this size at startup, each only if it fits within the limit.
/// Source: `src/libutil/bump-memory-resource.cc`.
const NIX_RESERVATION: u64 = 8 << 30;

/// Whether the cgroup memory controller is available, without which the kernel does not enforce `MemoryMax`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MemoryController {
    Available,
    Missing,
}

impl MemoryController {
    /// Detects the cgroup memory controller. An unreadable list of controllers counts as a missing controller, so that
    /// some limit always applies.
    pub(super) fn detect() -> Self {
        Self::among(&std::fs::read_to_string(CONTROLLERS).unwrap_or_default())
    }

    fn among(controllers: &str) -> Self {
        if controllers.split_whitespace().any(|name| name == "memory") {
            Self::Available
        } else {
            Self::Missing
        }
    }

    /// The value of `LimitDATA` that leaves a process `memory_max` bytes to use, if one is needed.
    pub(super) fn data_limit(self, memory_max: u64) -> Option<u64> {
        let limit = memory_max.saturating_add(STACKS_AND_ARENAS);
        let reserved = if limit >= NIX_RESERVATION { 2 * NIX_RESERVATION } else { 0 };
        (self == Self::Missing).then_some(limit.saturating_add(reserved))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controller_is_found_by_its_whole_name() {
        assert_eq!(MemoryController::among("cpuset cpu io memory pids\n"), MemoryController::Available);
        assert_eq!(MemoryController::among("cpuset cpu dmem pids\n"), MemoryController::Missing);
        assert_eq!(MemoryController::among(""), MemoryController::Missing);
    }

    #[test]
    fn reservations_of_nix_leave_the_configured_memory() {
        for mib in [512, 4096, 7935, 7936, 8192, 9216, 10_240, 16_384, 18_432, 65_536] {
            let mut left = MemoryController::Missing.data_limit(mib << 20).unwrap();
            for _ in 0..2 {
                left = left.checked_sub(NIX_RESERVATION).unwrap_or(left);
            }
            assert_eq!(left >> 20, mib + 256, "memory_max_mib = {mib}");
        }
    }
}
