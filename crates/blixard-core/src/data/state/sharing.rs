//! The host directories that VMs may share.
//!
//! A flake can name any directory, but a host only shares the Nix store and the directories in its configuration. The
//! scheduler checks this before it chooses a host, and the host checks again before it serves a share.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use blixard_model::codec::HasBacking as _;
use blixard_model::codec::host::is_image_directory_of;
use blixard_model::definition::{OnPartition, Share, ShareProtocol};
use blixard_model::{Definition, NodeId, STORE_DIR, VmId};
use serde::{Deserialize, Serialize};

use crate::model::ClusterState;

/// The access that VMs have to a host directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DirectoryUse {
    /// VMs may only read the directory.
    Read,
    /// VMs may read and write the directory.
    Write,
}

/// The directories that a host shares, in addition to the Nix store.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Sharing {
    pub virtiofs: bool,
    /// The host directories that may be shared with guests, by absolute path. The directories of images are encoded
    /// among them; see [`Self::allows_image`].
    pub directories: BTreeMap<String, DirectoryUse>,
}

/// What a VM's shared directory requires of a host, without the settings that only the guest sees.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShareRequirement {
    /// `None` for an image that is used in place.
    protocol: Option<ShareProtocol>,
    /// The host's path, and whether the guest may write to it. `None` for the Nix store and a relative share.
    directory: Option<(String, DirectoryUse)>,
}

/// Why a host cannot share a directory with a VM.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NoShare {
    #[error("the host does not allow sharing {directory}: add it to the host's `shared_directories`")]
    NotNamed { directory: String },
    #[error(
        "the host allows VMs only to read {directory}, but the VM's share is writable: set `readOnly` on the \
         share, or `writable` in the host's `shared_directories`"
    )]
    NotWritable { directory: String },
    #[error("the host has no virtiofsd, which the VM's shares require")]
    NoVirtiofs,
    #[error("the host does not allow the image {image}: add its directory to the host's `image_directories`")]
    NoImageDirectory { image: String },
}

impl ShareRequirement {
    /// What a host must allow in order to share the directories that a VM's spec lists.
    pub fn of(spec: &Definition) -> BTreeSet<Self> {
        let images = spec.host_images();
        let images = images
            .map(|path| Self { protocol: None, directory: Some((path.to_owned(), DirectoryUse::Write)) });
        spec.shares.iter().map(Self::of_share).chain(images).collect()
    }

    fn of_share(share: &Share) -> Self {
        let access = if share.read_only { DirectoryUse::Read } else { DirectoryUse::Write };
        let directory =
            (!share.is_store() && share.backing().is_in_place()).then(|| (share.source.clone(), access));
        Self { protocol: Some(share.protocol), directory }
    }
}

impl ClusterState {
    /// The host directories in which a VM keeps data, unless they are recorded as its volumes.
    pub fn data_shares<'a>(
        &'a self,
        id: &VmId,
        spec: &'a Definition,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        let settings = self.data.settings.get(self.owner_of(id));
        let records = self.volumes.get(id);
        let is_recorded = move |share: &Share| {
            spec.volume_of(share)
                .zip(records)
                .is_some_and(|(volume, all)| all.values().any(|record| record.backing() == volume.backing))
        };
        let sources = spec
            .writable_shares()
            .filter(move |share| share.backing().is_in_place() && !is_recorded(share))
            .map(|share| share.source.as_str());
        sources.filter(move |source| settings.is_none_or(|settings| !settings.disposable.contains(*source)))
    }

    /// The [data shares](Self::data_shares) whose files only this host has. An older host does not report that.
    pub fn local_shares<'a>(&'a self, id: &VmId, spec: &'a Definition, host: NodeId) -> Vec<&'a str> {
        let Some(portable) = self.data.portable.get(&host) else { return Vec::new() };
        self.data_shares(id, spec).filter(|source| !portable.contains(*source)).collect()
    }

    /// The host that a VM must stay on because of its shares.
    pub fn share_pin(&self, id: &VmId, spec: &Definition) -> Option<NodeId> {
        let host = *self.data.share_hosts.get(id)?;
        let is_replaceable = spec.placement.on_partition == OnPartition::Replace;
        (!is_replaceable && !self.local_shares(id, spec, host).is_empty()).then_some(host)
    }

    /// The [`Self::share_pin`] of a VM's target generation.
    pub fn target_share_pin(&self, id: &VmId) -> Option<NodeId> {
        self.share_pin(id, self.target_spec_of(id)?)
    }

    /// A share of a directory inside the Nix store that no host lists. Listing it is rarely the fix, because its path
    /// changes with its content.
    pub fn unlisted_store_shares<'a>(&self, spec: &'a Definition) -> impl Iterator<Item = &'a Share> {
        let is_listed = |share: &Share| {
            let mut sessions = self.nodes.values().filter_map(|node| node.session.as_ref());
            sessions.any(|session| session.facts.policy.sharing.directories.contains_key(&share.source))
        };
        let is_inside = |share: &Share| !share.is_store() && Path::new(&share.source).starts_with(STORE_DIR);
        spec.shares.iter().filter(move |share| is_inside(share) && !is_listed(share))
    }
}

impl Sharing {
    /// Whether the host can share nothing with guests except the Nix store, over 9p.
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }

    /// Checks that the host can serve these shares.
    /// Describes the first share that it cannot serve.
    pub fn grants<'a>(
        &self,
        requirements: impl IntoIterator<Item = &'a ShareRequirement>,
    ) -> Result<(), NoShare> {
        requirements.into_iter().try_for_each(|requirement| self.grant(requirement))
    }

    /// Whether one of the host's `image_directories` contains this absolute image.
    pub fn allows_image(&self, image: &str) -> bool {
        self.directories.keys().any(|entry| is_image_directory_of(entry, image))
    }

    fn grant(&self, requirement: &ShareRequirement) -> Result<(), NoShare> {
        if let Some((directory, wanted)) = &requirement.directory {
            match self.directories.get(directory) {
                _ if requirement.protocol.is_none() => {
                    if !self.allows_image(directory) {
                        return Err(NoShare::NoImageDirectory { image: directory.clone() });
                    }
                }
                None => return Err(NoShare::NotNamed { directory: directory.clone() }),
                Some(allowed) if allowed < wanted => {
                    return Err(NoShare::NotWritable { directory: directory.clone() });
                }
                Some(_) => {}
            }
        }
        if requirement.protocol == Some(ShareProtocol::Virtiofs) && !self.virtiofs {
            Err(NoShare::NoVirtiofs)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Cluster, share, spec};

    fn refused(sharing: &Sharing, source: &str, protocol: ShareProtocol, read_only: bool) -> String {
        let mut spec = spec(100);
        spec.shares = vec![Share { read_only, ..share(source, protocol) }];
        sharing
            .grants(&ShareRequirement::of(&spec))
            .map_or_else(|why| why.to_string(), |()| "shared".to_owned())
    }

    #[test]
    fn host_shares_store_and_configured_directories() {
        use ShareProtocol::{NineP, Virtiofs};
        let mut host = Sharing::default();
        assert_eq!(refused(&host, "/nix/store", NineP, false), "shared");
        assert_eq!(
            refused(&host, "/nix/store", Virtiofs, true),
            "the host has no virtiofsd, which the VM's shares require"
        );
        host.virtiofs = true;
        assert_eq!(refused(&host, "/nix/store", Virtiofs, false), "shared");
        host.directories = [("/srv/media".to_owned(), DirectoryUse::Read)].into();
        for protocol in [NineP, Virtiofs] {
            for unnamed in ["/etc", "/srv", "/srv/media/films", "/nix"] {
                let why = refused(&host, unnamed, protocol, true);
                assert!(why.starts_with(&format!("the host does not allow sharing {unnamed}: ")), "{why}");
            }
            assert_eq!(refused(&host, "/srv/media", protocol, true), "shared");
            let why = refused(&host, "/srv/media", protocol, false);
            assert!(why.starts_with("the host allows VMs only to read /srv/media"), "{why}");
        }
        host.directories.insert("/srv/media".to_owned(), DirectoryUse::Write);
        assert_eq!(refused(&host, "/srv/media", Virtiofs, false), "shared");
    }

    #[test]
    fn directory_inside_the_store_must_be_listed_by_a_host() {
        const KEYS: &str = "/nix/store/i1fpjhpl9ahxlxzrzb1g6b9bmqgdxr8p-source/keys";
        let mut state = Cluster::with_hosts(&[(1, 1000)]).state;
        let shares = ["/nix/store", "/nix/stores", KEYS].map(|source| share(source, ShareProtocol::NineP));
        let spec = Definition { shares: shares.into(), ..spec(100) };
        assert_eq!(state.unlisted_store_shares(&spec).next().unwrap().source, KEYS);
        let session = state.nodes.values_mut().find_map(|node| node.session.as_mut()).unwrap();
        session.facts.policy.sharing.directories.insert(KEYS.to_owned(), DirectoryUse::Read);
        assert_eq!(state.unlisted_store_shares(&spec).next(), None);
    }
}
