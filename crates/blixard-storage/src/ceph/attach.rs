//! Makes a VM's images available to its hypervisor.
//!
//! ```text
//! blocklist ─▶ create or grow ─▶ start the storage daemon ─▶ record its address ─▶ publish its socket
//! ```

use std::fs::File;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use blixard_core::model::Creation;
use blixard_core::ports::copies::CopyError;
use blixard_core::ports::rbd::RbdOrder;
use blixard_core::ports::sandbox::{Access, Input, Service};
use blixard_core::ports::volumes::{ImageOrigin, VolumeImage};
use blixard_model::Epoch;
use blixard_model::unit::{DRAIN_UNIT, LEASE_UNIT, RunUnitName, tenant_slice};
use futures_util::future::try_join_all;
use serde_json::json;
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;

use super::{Ceph, RBD, TIME_LIMIT_MS};
use crate::copies::file;
use crate::disk::{blocking, failed, make_dir, remove, set_mode};
use crate::format::Formatter;
use crate::program::Program;

const DAEMON: Program = Program { name: "qemu-storage-daemon", package: "qemu-utils and qemu-block-extra" };

impl Ceph {
    pub(super) async fn attach_all(&self, order: &RbdOrder) -> Result<(), CopyError> {
        let turn = {
            let mut all = self.attaching.lock();
            all.retain(|_, turn| turn.strong_count() > 0);
            let turn = all.get(&order.vm).and_then(Weak::upgrade).unwrap_or_default();
            all.insert(order.vm.clone(), Arc::downgrade(&turn));
            turn
        };
        let _turn = turn.lock().await;
        let directory = Path::new(&order.directory);
        let (socket, unpublished) = (directory.join("nbd.sock"), directory.with_extension("new"));
        let prepared: Vec<_> =
            order.volumes.iter().map(|(image, wanted)| self.prepare(image, wanted, order.epoch)).collect();
        let blocked = try_join_all(prepared).await?;
        self.serve(order, &unpublished).await?;
        let images = order.volumes.iter().zip(&blocked);
        let recorded: Vec<_> =
            images.map(|((image, _), blocked)| self.record_client(image, order.epoch, blocked)).collect();
        try_join_all(recorded).await?;
        tokio::fs::rename(&unpublished, &socket).await.map_err(failed("create", &socket))
    }

    /// Returns the clients that it has blocklisted.
    async fn prepare(
        &self,
        image: &str,
        wanted: &VolumeImage,
        epoch: Epoch,
    ) -> Result<Vec<String>, CopyError> {
        let blocked = self.block_clients(image, Some(epoch)).await?;
        match self.size(image).await? {
            Some(size) if size >= wanted.size_mib << 20 => {}
            Some(_) => {
                let size = format!("--size={}M", wanted.size_mib);
                self.run(image, RBD, &["resize", "--no-progress", &size, image]).await?;
            }
            None if matches!(wanted.origin, ImageOrigin::Local { made: Creation::Created, .. }) => {
                return Err(self.missing(image));
            }
            None => self.create(image, wanted, epoch).await?,
        }
        Ok(blocked)
    }

    async fn create(&self, image: &str, wanted: &VolumeImage, epoch: Epoch) -> Result<(), CopyError> {
        let (root, dir, wanted) = (self.scratch.clone(), self.scratch.join(image), wanted.clone());
        let owned_dir = dir.clone();
        let path = dir.join("new.img");
        let formatted = blocking(move || {
            remove(&owned_dir).and_then(|()| make_dir(&root, &owned_dir))?;
            Formatter::default().format(&wanted, &file::create(&path, wanted.size_mib << 20)?.into())?;
            Ok(path)
        });
        let uploaded = async { self.upload(&formatted.await?, image, epoch.0, false).await }.await;
        blocking(move || remove(&dir)).await.and(uploaded)
    }

    /// Returns once the storage daemon has opened every image, and listens on `socket`.
    async fn serve(&self, order: &RbdOrder, socket: &Path) -> Result<(), CopyError> {
        let (directory, path) = (order.directory.clone(), socket.to_owned());
        let (listener, connection) = blocking(move || listen(directory.as_ref(), &path)).await?;
        let mut argv = vec![self.programs.find(DAEMON)?, "--nbd-server=addr.type=fd,addr.str=0".to_owned()];
        for (index, (image, wanted)) in order.volumes.iter().enumerate() {
            let (node, access) = (format!("volume{index}"), &self.access);
            let device = json!({
                "driver": "rbd", "node-name": node, "pool": access.pool, "image": image, "user": access.user,
                "discard": "unmap", "cache": { "direct": true },
            });
            let export = json!({ "type": "nbd", "id": node, "node-name": node, "name": wanted.name, "writable": true });
            argv.extend([format!("--blockdev={device}"), format!("--export={export}")]);
        }
        let unit = RunUnitName::of(&order.vm).rbd_unit();
        let input = Some(Input(Arc::new(listener)));
        let service = Service {
            unit: unit.clone(),
            slice: tenant_slice(order.vm.tenant()),
            bound_to: order.is_leased.then_some(LEASE_UNIT),
            before: DRAIN_UNIT,
            program: self.command(argv, Access { input, ..Access::default() }),
        };
        self.services.replace(service).await.map_err(|error| DAEMON.failed(error.to_string()))?;
        let greeted = async { UnixStream::from_std(connection)?.read_u8().await };
        match tokio::time::timeout(Duration::from_millis(TIME_LIMIT_MS), greeted).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(DAEMON.failed(format!("it cannot open the images; see `journalctl -u '{unit}'`"))),
        }
    }
}

/// Returns a listener at `socket`, which is beside `directory`, and a connection to it.
fn listen(directory: &Path, socket: &Path) -> Result<(OwnedFd, std::os::unix::net::UnixStream), CopyError> {
    make_dir(directory.ancestors().nth(2).unwrap_or(directory), directory)?;
    remove(socket)?;
    let open = || {
        // A socket's path may have only 107 bytes.
        let parent = File::open(directory.parent().unwrap_or(directory))?;
        let name = socket.file_name().unwrap_or_default().display();
        let path = format!("/proc/self/fd/{}/{name}", parent.as_raw_fd());
        let (listener, connection) =
            (UnixListener::bind(&path)?, std::os::unix::net::UnixStream::connect(&path)?);
        connection.set_nonblocking(true).map(|()| (listener.into(), connection))
    };
    let opened = open().map_err(failed("listen on", socket))?;
    set_mode(socket, 0o666).map(|()| opened)
}
