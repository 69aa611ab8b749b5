//! Decides whether a volume may use an absolute path, and whether its data is still there.

use std::path::Path;

use blixard_core::ports::volumes::{Loss, VolumeError};
use blixard_model::codec::HasBacking;
use blixard_model::definition::paths_overlap;
use blixard_model::{Backing, VmId, VolumeId, VolumeName};
use serde::{Deserialize, Serialize};

use super::fingerprint::Fingerprint;
use super::mounts::MountTable;
use super::survey::{Survey, identify};
use super::{ListedPaths, PLACES, place_file, refused, to_volume_error};
use crate::DiskVolumes;
use crate::disk::{disk_error, make_dir, read_json, write_json};

/// What was at an absolute path at its last use. Release 0.3.0 reads and writes only the first two keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Place {
    /// The path without links.
    pub(super) real: String,
    mount: String,
    #[serde(default)]
    pub(super) fingerprint: Option<Fingerprint>,
    /// The account to which the files of a 9p share were last given.
    #[serde(default)]
    pub(super) account: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The volume has no data yet, and takes whatever is at the path.
    Create,
    /// A start or a copy of a volume that has data.
    Use,
    /// `had_data` is false if the volume has nothing at the path that could be lost.
    Restore { had_data: bool },
}

impl Place {
    fn of(survey: &Survey) -> Self {
        let mount = survey.mounts.containing(&survey.real).map_or_default(|mount| mount.point.clone());
        Self { real: survey.real.clone(), mount, fingerprint: survey.fingerprint.clone(), account: None }
    }

    /// `None` if the path still has this data. Without fingerprints, only the mount point shows that.
    pub(super) fn loss(&self, survey: &Survey) -> Option<Loss> {
        let is_same = match (&self.fingerprint, &survey.fingerprint) {
            (Some(recorded), Some(found)) => recorded.is_same(found),
            (Some(_), None) => Some(false),
            (None, _) => None,
        };
        match is_same {
            _ if survey.is_locked => Some(Loss::Locked),
            Some(true) => None,
            _ if !survey.mounts.is_mount_point(&self.mount) => Some(Loss::NotMounted(self.mount.clone())),
            _ if !survey.exists => Some(Loss::Missing),
            None if Self::of(survey).mount == self.mount => None,
            _ => Some(Loss::Replaced),
        }
    }
}

impl ListedPaths {
    /// In the order in which a survey resolves them.
    fn all(&self) -> Vec<String> {
        self.images.iter().chain(&self.written).cloned().collect()
    }

    pub(super) fn check_usable(&self, backing: Backing<'_>, survey: &Survey) -> Result<(), String> {
        if !survey.has_directory {
            let subject = if backing.is_directory() { "the" } else { "its" };
            return Err(format!("{subject} directory does not exist; create it, or mount its file system"));
        }
        self.check_listed(backing, survey)
    }

    fn check_listed(&self, backing: Backing<'_>, survey: &Survey) -> Result<(), String> {
        let is_listed = if backing.is_directory() {
            self.written.contains(backing.path())
        } else {
            let mut image_directories = survey.others.iter().take(self.images.len());
            image_directories.any(|above| Path::new(&survey.real).starts_with(above))
        };
        if is_listed {
            return Ok(());
        }
        Err(format!("it leads to {}, which the host's configuration does not list", survey.real))
    }
}

/// A path to which another VM may write.
pub(super) struct Neighbour {
    real: String,
    /// `None` if only the host's configuration names the path.
    pub(super) volume: Option<VolumeId>,
}

impl Neighbour {
    pub(super) fn overlaps(&self, real: &str, mounts: &MountTable) -> bool {
        paths_overlap(&self.real, real) || mounts.overlap(&self.real, real)
    }

    pub(super) fn path(&self) -> &str {
        &self.real
    }

    fn refusal(&self, real: &str) -> String {
        let other = &self.real;
        match &self.volume {
            Some(volume) if paths_overlap(other, real) => {
                format!("it leads to {real}, which belongs to volume {volume}")
            }
            Some(volume) => format!(
                "it overlaps {other} through a bind mount, which belongs to volume {volume}; give each a directory of its own"
            ),
            None => format!(
                "it overlaps {other}, to which other VMs may write; remove that from the host's configuration"
            ),
        }
    }
}

impl DiskVolumes {
    pub(super) fn place(&self, image: &str) -> Option<Place> {
        read_json(&place_file(&self.state_dir, image))
    }

    pub(super) fn record_place(&self, image: &str, place: &Place) -> Result<(), VolumeError> {
        if self.place(image).as_ref() == Some(place) {
            return Ok(());
        }
        let dir = self.state_dir.join(PLACES);
        make_dir(&dir, &dir).map_err(to_volume_error)?;
        write_json(&place_file(&self.state_dir, image), place).map_err(disk_error("write to", &dir))
    }

    pub(super) async fn survey(&self, image: &str) -> Result<Survey, VolumeError> {
        self.script.survey(Backing::decode(image), self.listed.all()).await
    }

    /// Records that whatever is at the path now is its volume's data.
    pub(super) fn adopt_place(&self, image: &str, survey: &Survey) -> Result<(), VolumeError> {
        self.record_place(image, &Place::of(survey))
    }

    /// The volumes at absolute paths, each with its `image`.
    pub(super) fn placed_volumes(&self) -> Vec<(VolumeId, String)> {
        let placed = self.local_volumes().into_iter().filter(|(_, volume)| volume.backing().is_in_place());
        placed.map(|(id, volume)| (id, volume.image)).collect()
    }

    /// The other volumes, and then the other listed paths. `written` has those without links.
    pub(super) fn neighbours<'a>(
        &self,
        (volume, image): (&VolumeId, &str),
        placed: &[(VolumeId, String)],
        written: impl Iterator<Item = &'a String>,
    ) -> Vec<Neighbour> {
        let volumes = placed.iter().filter(|(id, _)| id != volume).filter_map(|(id, image)| {
            Some(Neighbour { real: self.place(image)?.real, volume: Some(id.clone()) })
        });
        let backing = Backing::decode(image);
        let listed = self.listed.written.iter().zip(written);
        let listed = listed.filter(|(path, _)| !backing.is_directory() || *path != backing.path());
        volumes.chain(listed.map(|(_, real)| Neighbour { real: real.clone(), volume: None })).collect()
    }

    /// Checks that an absolute path may hold this volume, and that nothing else uses it. Only a restore continues on
    /// other data than the volume's, and gets the loss.
    pub(crate) async fn claim(
        &self,
        vm: &VmId,
        name: &VolumeName,
        image: &str,
        purpose: Purpose,
    ) -> Result<Claimed, VolumeError> {
        let volume = VolumeId { vm: vm.clone(), name: name.clone() };
        let backing = Backing::decode(image);
        let survey = self.survey(image).await?;
        let recorded = self.place(image);
        let loss = if matches!(purpose, Purpose::Use | Purpose::Restore { had_data: true }) {
            recorded.as_ref().and_then(|place| place.loss(&survey))
        } else {
            survey.is_locked.then_some(Loss::Locked)
        };
        let is_restore = matches!(purpose, Purpose::Restore { .. });
        let is_recognized = loss.is_none();
        match loss {
            Some(Loss::Replaced | Loss::Missing) if is_restore => {}
            Some(loss) => return Err(VolumeError::Lost { volume, path: backing.path().to_owned(), loss }),
            None => {}
        }
        self.listed.check_usable(backing, &survey).map_err(|reason| refused(image, reason))?;
        // The daemon opens images itself, and its sandbox keeps the mounts of their directories from its start.
        if !backing.is_directory() && Path::new(&survey.real).parent().and_then(identify) != survey.directory
        {
            let remedy = "run `systemctl restart blixardd` on its host";
            let reason = format!("the daemon still has an earlier directory mounted there; {remedy}");
            return Err(refused(image, reason));
        }
        let written = survey.others.iter().skip(self.listed.images.len());
        let neighbours = self.neighbours((&volume, image), &self.placed_volumes(), written);
        // Earlier releases have let volumes overlap through bind mounts. Those are problems, but still start.
        let conflict = neighbours.iter().find(|other| match purpose {
            Purpose::Use => paths_overlap(&other.real, &survey.real),
            Purpose::Create | Purpose::Restore { .. } => other.overlaps(&survey.real, &survey.mounts),
        });
        if let Some(other) = conflict {
            return Err(refused(image, other.refusal(&survey.real)));
        }
        if let Some(process) = survey.user {
            let remedy = "stop the guest that uses it, as with `systemctl stop microvm@NAME`";
            return Err(refused(image, format!("process {process} has it open; {remedy}")));
        }
        match purpose {
            Purpose::Create => self.adopt_place(image, &survey)?,
            Purpose::Use => {
                let account = recorded.and_then(|place| place.account);
                self.record_place(image, &Place { account, ..Place::of(&survey) })?;
            }
            Purpose::Restore { .. } => {}
        }
        Ok(Claimed { has_data: survey.has_data, is_recognized })
    }
}

/// What a volume finds at its path.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Claimed {
    pub(crate) has_data: bool,
    /// False if the volume's data is lost.
    pub(crate) is_recognized: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTED: &str = "1 0 8:1 / / rw - ext4 /dev/sda rw\n2 1 8:16 / /tank rw - ext4 /dev/sdb rw";
    const RENUMBERED: &str = "1 0 8:1 / / rw - ext4 /dev/sda rw\n7 1 8:32 / /tank rw - ext4 /dev/sdc rw";
    const UNMOUNTED: &str = "1 0 8:1 / / rw - ext4 /dev/sda rw";

    /// Without a birth time, the file system has no fingerprints.
    fn survey(mounts: &str, born: Option<i64>) -> Survey {
        Survey {
            real: "/tank/wiki".to_owned(),
            exists: true,
            fingerprint: born.map(Fingerprint::born_at),
            mounts: MountTable::parse(mounts),
            ..Survey::default()
        }
    }

    #[test]
    fn directory_is_recognized_by_itself_and_not_by_its_path() {
        let place = Place::of(&survey(MOUNTED, Some(1)));
        for (found, expected) in [
            (survey(RENUMBERED, Some(1)), None),
            (survey(MOUNTED, Some(2)), Some(Loss::Replaced)),
            (survey(MOUNTED, None), Some(Loss::Replaced)),
            (survey(UNMOUNTED, Some(2)), Some(Loss::NotMounted("/tank".to_owned()))),
            (Survey { exists: false, ..survey(MOUNTED, None) }, Some(Loss::Missing)),
            (Survey { is_locked: true, ..survey(MOUNTED, Some(1)) }, Some(Loss::Locked)),
        ] {
            assert_eq!(place.loss(&found), expected, "{found:?}");
        }
    }

    #[test]
    fn released_record_is_adopted_only_on_its_mount() {
        let place: Place = serde_json::from_str(r#"{"real": "/tank/wiki", "mount": "/tank"}"#).unwrap();
        assert_eq!(place.loss(&survey(RENUMBERED, Some(1))), None);
        assert_eq!(place.loss(&survey(UNMOUNTED, Some(1))), Some(Loss::NotMounted("/tank".to_owned())));
    }
}
