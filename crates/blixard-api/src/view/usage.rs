//! How full a volume is.

use std::collections::BTreeMap;

use crate::v1::{UsageResponse, VolumeUsage};

/// The column `Use%` of df(1). Blocks that are reserved for root count as neither used nor available.
pub fn percent_full(volume: &VolumeUsage) -> u64 {
    let usable = volume.used_bytes.saturating_add(volume.available_bytes);
    volume.used_bytes.saturating_mul(100).div_ceil(usable.max(1))
}

/// The measurements of volumes, by `tenant/vm:volume`.
pub fn volume_usage(usage: UsageResponse) -> BTreeMap<String, VolumeUsage> {
    usage.vms.into_iter().flat_map(|vm| vm.volumes).map(|volume| (volume.volume.clone(), volume)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentage_rounds_up() {
        let percent = |(used_bytes, available_bytes)| {
            percent_full(&VolumeUsage { used_bytes, available_bytes, ..VolumeUsage::default() })
        };
        assert_eq!([(1, 999), (5, 0), (0, 0)].map(percent), [1, 100, 0]);
    }
}
