//! Maps a VM's spec to the disk images that the VM opens on this host.

use blixard_model::definition::{ShareProtocol, Storage, VolumeKind};
use blixard_model::{Epoch, VmId, VolumeName};

use crate::fencing::assignment::RunIntent;
use crate::host::unit::HostLayout;
use crate::ports::rbd::RbdOrder;
use crate::ports::volumes::{ImageOrigin, VolumeImage};

/// Why a volume of a VM has no image on this host.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoImage {
    /// The leader did not specify which disk image to use for this local volume, of those that have had its name.
    #[error("the leader's assignment does not specify which instance of volume {0} to use")]
    NotGranted(VolumeName),
    #[error("this host does not have the shared volume {0}")]
    NotShared(VolumeName),
}

/// The disk images that a VM opens on this host.
pub fn images(epoch: Epoch, run: &RunIntent, layout: &HostLayout) -> Result<Vec<VolumeImage>, NoImage> {
    let files = run.spec.storage().filter(|volume| volume.kind != VolumeKind::Rbd);
    let named = files.filter_map(|volume| Some((volume.volume_name()?, volume)));
    named.map(|(name, volume)| image(name, &volume, epoch, run, layout)).collect()
}

/// The VM's volumes in Ceph, if it has any.
pub fn rbd_order(
    (vm, epoch): (&VmId, Epoch),
    run: &RunIntent,
    layout: &HostLayout,
    is_leased: bool,
) -> Result<Option<RbdOrder>, NoImage> {
    let volumes = run.spec.volumes_of(VolumeKind::Rbd).map(|(name, volume)| {
        let rbd = run.volumes.get(&name).and_then(|instance| instance.rbd.clone());
        Ok((rbd.ok_or_else(|| NoImage::NotGranted(name.clone()))?, image(name, &volume, epoch, run, layout)?))
    });
    let volumes: Vec<_> = volumes.collect::<Result<_, _>>()?;
    let directory = layout.rbd_dir(vm);
    Ok((!volumes.is_empty()).then(|| RbdOrder { vm: vm.clone(), epoch, is_leased, directory, volumes }))
}

fn image(
    name: VolumeName,
    volume: &Storage<'_>,
    epoch: Epoch,
    run: &RunIntent,
    layout: &HostLayout,
) -> Result<VolumeImage, NoImage> {
    let origin = match volume.kind {
        VolumeKind::Ephemeral => ImageOrigin::Ephemeral { instance: epoch },
        VolumeKind::Local | VolumeKind::Rbd => match run.volumes.get(&name) {
            Some(instance) => ImageOrigin::Local { instance: instance.epoch, made: instance.made },
            None => return Err(NoImage::NotGranted(name)),
        },
        VolumeKind::Shared => match layout.shared.get(&name) {
            Some(path) => ImageOrigin::Shared { path: path.clone() },
            None => return Err(NoImage::NotShared(name)),
        },
    };
    let mut shares = run.spec.shares.iter();
    Ok(VolumeImage {
        name,
        image: volume.image(),
        size_mib: volume.counted_mib(),
        origin,
        fs_type: volume.fs_type,
        label: volume.label.map(str::to_owned),
        is_9p: shares
            .any(|share| share.protocol == ShareProtocol::NineP && share.backing() == volume.backing),
        may_have_overlay: run.spec.runner.opens_overlays,
    })
}

/// The paths of a VM's shared volumes and absolute images, which its process may write to in addition to its own directories.
pub fn shared_paths(run: &RunIntent, layout: &HostLayout) -> Vec<String> {
    let shared = run.spec.volumes_of(VolumeKind::Shared);
    let images = run.spec.host_images().map(str::to_owned);
    shared.filter_map(|(name, _)| layout.shared.get(&name).cloned()).chain(images).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fencing::assignment::VolumeInstance;
    use crate::fixture::{run_intent, spec, volume};
    use crate::model::Creation;

    fn run() -> RunIntent {
        let mut spec = spec(100);
        spec.disks = vec![
            volume("data", 10, VolumeKind::Local),
            volume("scratch", 20, VolumeKind::Ephemeral),
            volume("media", 1, VolumeKind::Shared),
        ];
        let instance = VolumeInstance { epoch: Epoch(3), made: Creation::Created, rbd: None };
        RunIntent { volumes: [("data".parse().unwrap(), instance)].into(), ..run_intent(1, spec) }
    }

    #[test]
    fn image_origin_follows_volume_kind() {
        let mut layout = HostLayout::default();
        let media: VolumeName = "media".parse().unwrap();
        assert_eq!(images(Epoch(7), &run(), &layout), Err(NoImage::NotShared(media.clone())));
        layout.shared.insert(media, "/dev/media".to_owned());
        let found = images(Epoch(7), &run(), &layout).unwrap();
        let origins: Vec<_> = found.into_iter().map(|image| image.origin).collect();
        let path = "/dev/media".to_owned();
        assert_eq!(
            origins,
            [
                ImageOrigin::Local { instance: Epoch(3), made: Creation::Created },
                ImageOrigin::Ephemeral { instance: Epoch(7) },
                ImageOrigin::Shared { path: path.clone() }
            ]
        );
        assert_eq!(shared_paths(&run(), &layout), [path]);
        let mut without = run();
        without.volumes.clear();
        let missing = images(Epoch(7), &without, &layout);
        assert_eq!(missing, Err(NoImage::NotGranted("data".parse().unwrap())));
    }
}
