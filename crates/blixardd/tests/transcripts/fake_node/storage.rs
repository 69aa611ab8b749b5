//! A host's real volumes, shares, copies and moves.

use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::model::{DirectoryUse, Sharing};
use blixard_core::ports::moves::Pace;
use blixard_host::{MoveLinks, Mover, Operations};
use blixard_launcher::Launcher;
use blixard_linux::qmp::{Qmp, QmpMirrors};
use blixard_model::NodeId;
use blixard_model::codec::host::encode_image_directory;
use blixard_server::CallingNode;
use blixard_storage::{DiskCopies, DiskVolumes, ListedPaths, Programs, Restic};
use tonic::Extensions;

use super::host;
use super::programs::MountNamespaces;
use crate::DAEMON;

/// Every host lets VMs write to these directories.
const SHARED: [&str; 2] = ["/run/srv/pages", "/run/srv/notes"];
const IMAGES: &str = "/run/srv/images";

struct Unlimited;

#[async_trait]
impl Pace for Unlimited {
    async fn pace(&self, _: usize) {}
}

pub(super) fn sharing() -> Sharing {
    let paths = SHARED.map(str::to_owned).into_iter().chain([encode_image_directory(IMAGES)]);
    Sharing { virtiofs: true, directories: paths.map(|path| (path, DirectoryUse::Write)).collect() }
}

fn programs() -> Programs {
    Programs(Launcher::new(Arc::new(MountNamespaces)))
}

pub(super) fn volumes(state_dir: &Path) -> DiskVolumes {
    let listed =
        ListedPaths { images: [IMAGES.to_owned()].into(), written: SHARED.map(str::to_owned).into() };
    DiskVolumes::new(state_dir).with_places(programs(), DAEMON.to_owned(), listed)
}

/// A running VM has a QMP socket only after the function `qemu` of `functions.sh`.
pub(super) fn operations(node: NodeId, volumes: DiskVolumes, state_dir: &Path) -> Operations {
    let restic = Restic::new(programs(), state_dir, state_dir.join("repository-secrets"))
        .with_own_host_name(vec!["/run/test/bin/with-host-name".to_owned()]);
    let mirrors = Arc::new(QmpMirrors::new(Qmp::default(), Arc::new(MountNamespaces)));
    let copies =
        Arc::new(DiskCopies::new(volumes.clone(), mirrors, Arc::new(Qmp::default()), programs(), restic));
    let dial = Arc::new(move |target| host::connect(&host::peer_socket(node, target)));
    let caller = |extensions: &Extensions| extensions.get::<CallingNode>().map(|calling| calling.0);
    let links = MoveLinks::new(dial, caller, Arc::new(Unlimited), Arc::new(Unlimited));
    Operations::new(copies.clone())
        .with_files(copies.clone())
        .with_moves(Mover { moves: copies, links })
        .with_places(Arc::new(volumes))
}
