//! A share that holds state, as a volume of 1 MiB whose `image` is the share's source and a slash.

use crate::definition::{Backing, DIRECTORY_SIZE_MIB, Definition, Share, Volume};

fn volume_of(share: &Share) -> Volume {
    Volume::new(&share.storage().name, &share.backing().encode(), DIRECTORY_SIZE_MIB)
}

pub(super) fn encode(spec: &mut Definition) {
    let declaring = spec.shares.iter().enumerate().filter(|(index, _)| spec.declares_volume(*index));
    let volumes: Vec<_> = declaring.map(|(_, share)| volume_of(share)).collect();
    spec.disks.extend(volumes);
    for share in &mut spec.shares {
        share.state = false;
    }
}

/// The volumes of the shares are last, in the order of the shares. One that a flake has spelled out with other values
/// stays a disk, so that it encodes to the same bytes.
pub(super) fn decode(spec: &mut Definition) {
    for share in spec.shares.iter_mut().rev() {
        share.state = spec.disks.pop_if(|last| *last == volume_of(share)).is_some();
    }
}

impl Definition {
    /// Gives a share that holds state another source. Its volume keeps its name, which may come from another share of
    /// the same directory.
    pub fn move_share(&mut self, index: usize, source: &str) {
        encode(self);
        if let Some(share) = self.shares.get_mut(index) {
            for disk in self.disks.iter_mut().filter(|disk| disk.storage().backing == share.backing()) {
                disk.image = Backing::directory(source).encode();
            }
            source.clone_into(&mut share.source);
        }
        decode(self);
    }
}
