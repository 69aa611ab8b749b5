//! Fits Nix processes to the machine's memory.

/// The most heap that Nix starts with by default.
const NIX_INITIAL_HEAP: u64 = 384 << 20;

/// The bytes that new processes can use without swapping, or 0 if that is unknown.
pub(crate) fn available() -> u64 {
    available_in(&std::fs::read_to_string("/proc/meminfo").unwrap_or_default()).unwrap_or(0)
}

fn available_in(meminfo: &str) -> Option<u64> {
    let value = meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    value.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

/// The bytes that Nix may allocate before its first garbage collection, or `None` to keep its default.
///
/// Every collection scans all VMs that the process has evaluated so far, so collecting early makes a batch slower than
/// one process per VM. Half of the limit is left for the memory outside the heap, such as parsed files.
pub(crate) fn initial_heap(limit: u64, available: u64) -> Option<u64> {
    Some((limit / 2).min(available / 4)).filter(|&bytes| bytes > NIX_INITIAL_HEAP)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn available_memory_is_read_in_bytes() {
        assert_eq!(available_in("MemFree:  1 kB\nMemAvailable:    3 kB\n"), Some(3072));
        assert_eq!(available_in("MemFree:  1 kB\n"), None);
    }

    #[test]
    fn initial_heap_fits_the_limit_and_the_machine() {
        assert_eq!(initial_heap(4 * GIB, 64 * GIB), Some(2 * GIB));
        assert_eq!(initial_heap(4 * GIB, 4 * GIB), Some(GIB));
        for (limit, available) in [(GIB / 2, 64 * GIB), (4 * GIB, GIB), (4 * GIB, 0)] {
            assert_eq!(initial_heap(limit, available), None, "{limit} {available}");
        }
    }
}
