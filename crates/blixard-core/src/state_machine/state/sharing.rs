//! Which directories of a host vms may share.
//!
//! A flake names any directory it likes; a host shares the store, and what its configuration names. Servers look at that
//! before they choose a host, and the host looks again before it serves anything.

use std::collections::{BTreeMap, BTreeSet};

use blixard_types::Spec;
use blixard_types::spec::{Share, ShareProtocol};
use serde::{Deserialize, Serialize};

/// What vms may do with a directory of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DirectoryUse {
    /// Read it.
    Read,
    /// Write to it, too.
    Write,
}

/// What a host lets vms share, besides its store.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Sharing {
    /// Whether it has the program that serves directories by virtiofs.
    pub virtiofs: bool,
    /// Its directories, by their absolute paths.
    pub directories: BTreeMap<String, DirectoryUse>,
}

/// What a share asks of a host: the same for shares that differ only in what the guest sees.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShareRequirement {
    /// How it is carried.
    protocol: ShareProtocol,
    /// The directory, and what is done there; absent for the store.
    directory: Option<(String, DirectoryUse)>,
}

/// Why a directory is not shared.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the fields are named in each message")]
pub enum NoShare {
    /// Nobody there has said that vms may see it.
    #[error("does not let vms share {directory}: `shared_directories` of its configuration does not name it")]
    NotNamed { directory: String },
    /// The vm may write, and the host lets it read.
    #[error(
        "shares {directory} with vms that only read it: set `readOnly` of the share, or `writable` on the host"
    )]
    NotWritable { directory: String },
    /// Its configuration names directories, and nothing can serve them.
    #[error("has no virtiofsd, by which the vm shares directories")]
    NoVirtiofs,
}

impl ShareRequirement {
    /// What the shares of a spec ask for.
    #[must_use]
    pub fn of(spec: &Spec) -> BTreeSet<Self> {
        spec.shares.iter().map(Self::of_share).collect()
    }

    fn of_share(share: &Share) -> Self {
        let access = if share.read_only { DirectoryUse::Read } else { DirectoryUse::Write };
        let directory = (!share.is_store()).then(|| (share.source.clone(), access));
        Self { protocol: share.protocol, directory }
    }
}

impl Sharing {
    /// Whether there is nothing but the store, by 9p.
    #[must_use]
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a host with this lets a vm share what it wishes.
    ///
    /// # Errors
    /// The first wish that it does not fulfil, and why.
    pub fn grants<'a>(
        &self,
        desired_state_requests: impl IntoIterator<Item = &'a ShareRequirement>,
    ) -> Result<(), NoShare> {
        desired_state_requests.into_iter().try_for_each(|wish| self.grant(wish))
    }

    fn grant(&self, wish: &ShareRequirement) -> Result<(), NoShare> {
        if let Some((directory, wanted)) = &wish.directory {
            match self.directories.get(directory) {
                None => return Err(NoShare::NotNamed { directory: directory.clone() }),
                Some(allowed) if allowed < wanted => {
                    return Err(NoShare::NotWritable { directory: directory.clone() });
                }
                Some(_) => {}
            }
        }
        if wish.protocol == ShareProtocol::Virtiofs && !self.virtiofs {
            Err(NoShare::NoVirtiofs)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{share, spec};

    fn refused(sharing: &Sharing, source: &str, protocol: ShareProtocol, read_only: bool) -> String {
        let mut spec = spec(100);
        spec.shares = vec![Share { read_only, ..share(source, protocol) }];
        sharing
            .grants(&ShareRequirement::of(&spec))
            .map_or_else(|why| why.to_string(), |()| "shared".to_owned())
    }

    #[test]
    fn a_host_shares_its_store_and_what_its_configuration_names_as_it_says() {
        use ShareProtocol::{NineP, Virtiofs};
        let mut host = Sharing::default();
        assert_eq!(refused(&host, "/nix/store", NineP, false), "shared");
        assert_eq!(
            refused(&host, "/nix/store", Virtiofs, true),
            "has no virtiofsd, by which the vm shares directories"
        );
        host.virtiofs = true;
        assert_eq!(refused(&host, "/nix/store", Virtiofs, false), "shared");
        host.directories = [("/srv/media".to_owned(), DirectoryUse::Read)].into();
        for protocol in [NineP, Virtiofs] {
            for unnamed in ["/etc", "/srv", "/srv/media/films", "/nix"] {
                let why = refused(&host, unnamed, protocol, true);
                assert!(why.starts_with(&format!("does not let vms share {unnamed}: ")), "{why}");
            }
            assert_eq!(refused(&host, "/srv/media", protocol, true), "shared");
            let why = refused(&host, "/srv/media", protocol, false);
            assert!(why.starts_with("shares /srv/media with vms that only read it"), "{why}");
        }
        host.directories.insert("/srv/media".to_owned(), DirectoryUse::Write);
        assert_eq!(refused(&host, "/srv/media", Virtiofs, false), "shared");
    }
}
