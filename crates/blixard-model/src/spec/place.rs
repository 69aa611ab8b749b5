//! Local volumes that are not an image in the VM's directory.
//!
//! An absolute `image` is used in place. One that ends with a slash is the directory of a share: a share that holds state is
//! stored together with such a volume, and so takes part in everything that volumes do.

use super::parse::rule_broken;
use super::{Share, Spec, SpecError, Volume, VolumeKind};

/// Whether a local volume's `image` is a path of the host, which Blixard never deletes.
#[must_use]
pub fn is_in_place(image: &str) -> bool {
    image.starts_with('/')
}

/// Whether a local volume's `image` is the directory of a share.
#[must_use]
pub fn is_directory(image: &str) -> bool {
    image.ends_with('/')
}

/// Whether a local volume's `image` is neither [in place](is_in_place) nor [a directory](is_directory).
#[must_use]
pub fn is_own_image(image: &str) -> bool {
    !is_in_place(image) && !is_directory(image)
}

impl Spec {
    /// The volume of a share that holds state.
    #[must_use]
    pub fn volume_of(&self, share: &Share) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.image.strip_suffix('/') == Some(&share.source))
    }

    /// The paths of the host that the VM's local volumes use in place.
    pub fn places(&self) -> impl Iterator<Item = &str> {
        self.volumes_of(VolumeKind::Local)
            .map(|(_, volume)| volume.image.as_str())
            .filter(|image| is_in_place(image))
    }

    /// Whether the volumes can be copied while the guest runs. A single directory needs no help from the hypervisor.
    #[must_use]
    pub fn copies_while_running(&self) -> bool {
        let local: Vec<_> = self.volumes_of(VolumeKind::Local).collect();
        self.hypervisor == super::Hypervisor::Qemu
            || matches!(local.as_slice(), [(_, only)] if is_directory(&only.image))
    }

    /// Checks that each directory among the volumes belongs to a share that can hold state.
    ///
    /// # Errors
    /// Returns the first problem and its key.
    pub fn check_directories(&self) -> Result<(), SpecError> {
        for (at, volume) in self.volumes.iter().enumerate().filter(|(_, volume)| is_directory(&volume.image))
        {
            match self.shares.iter().enumerate().find(|(_, share)| self.volume_of(share) == Some(volume)) {
                None => {
                    rule_broken(
                        format!("volumes[{at}].image"),
                        &volume.image,
                        "expected the path of a file",
                    )?;
                }
                Some((at, share)) if share.is_store() || share.read_only && is_in_place(&share.source) => {
                    rule_broken(
                        format!("shares[{at}].state"),
                        &true,
                        "only a writable share can hold state",
                    )?;
                }
                Some(_) => {}
            }
        }
        Ok(())
    }
}
