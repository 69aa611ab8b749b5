//! Volumes in Ceph, through its own programs and QEMU's. All of them run confined, and get the key as a credential.

mod attach;
mod clients;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use blixard_core::ports::copies::CopyError;
use blixard_core::ports::rbd::{Rbd, RbdOrder};
use blixard_core::ports::sandbox::{Access, Network, SandboxedProgram, Services};
use blixard_model::VmId;
use serde::Deserialize;

use crate::copies::qemu;
use crate::program::{Program, Programs};

const CEPH: Program = Program { name: "ceph", package: "ceph-common" };
const RADOS: Program = Program { name: "rados", package: "ceph-common" };
const RBD: Program = Program { name: "rbd", package: "ceph-common" };

/// Ceph's programs wait for as long as their cluster is unavailable.
const TIME_LIMIT_MS: u64 = 60_000;
/// The exit status of `rbd` for an image that does not exist.
const ENOENT: i32 = 2;

/// The table `[host.ceph]` of the daemon's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CephAccess {
    pub config: PathBuf,
    /// Without `client.`.
    pub user: String,
    pub keyring: PathBuf,
    pub pool: String,
}

impl Default for CephAccess {
    fn default() -> Self {
        Self {
            config: "/etc/ceph/ceph.conf".into(),
            user: "blixard".to_owned(),
            keyring: "/etc/ceph/ceph.client.blixard.keyring".into(),
            pool: "blixard".to_owned(),
        }
    }
}

/// A host's access to one pool.
#[derive(Debug)]
pub struct Ceph {
    access: CephAccess,
    programs: Programs,
    services: Arc<dyn Services>,
    /// Where new images are formatted.
    scratch: PathBuf,
    attaching: parking_lot::Mutex<BTreeMap<VmId, Weak<tokio::sync::Mutex<()>>>>,
}

fn unusable(image: &str, reason: impl Into<String>) -> CopyError {
    CopyError::Ceph { image: image.to_owned(), reason: reason.into() }
}

#[async_trait]
impl Rbd for Ceph {
    async fn attach(&self, order: RbdOrder) -> Result<(), CopyError> {
        self.attach_all(&order).await
    }

    async fn delete(&self, image: String) -> Result<(), CopyError> {
        self.remove(&image).await?;
        self.forget_clients(&image).await
    }
}

impl Ceph {
    pub fn new(
        access: CephAccess,
        programs: Programs,
        services: Arc<dyn Services>,
        state_dir: &Path,
    ) -> Self {
        let scratch = state_dir.join("rbd");
        Self { access, programs, services, scratch, attaching: parking_lot::Mutex::default() }
    }

    fn command(&self, argv: Vec<String>, access: Access) -> SandboxedProgram {
        let mut command = self.programs.command("ceph", argv, access);
        let CephAccess { config, user, keyring, .. } = self.access.clone();
        // Breaking a lock would blocklist its owner again, which shortens the entry to an hour.
        let options = format!("--id={user} --log-file= --admin-socket= --rbd-blocklist-on-break-lock=false");
        command.environment.insert("CEPH_ARGS".to_owned(), options);
        command.files = [("CEPH_CONF".to_owned(), config), ("CEPH_KEYRING".to_owned(), keyring)].into();
        SandboxedProgram { network: Network::Host, ..command }
    }

    /// Returns the output, or `None` if `rbd` does not find the image.
    async fn try_run(
        &self,
        image: &str,
        program: Program,
        arguments: &[&str],
    ) -> Result<Option<Vec<u8>>, CopyError> {
        let pool = (program.name != CEPH.name).then(|| format!("--pool={}", self.access.pool));
        let rest = arguments.iter().map(|&argument| argument.to_owned());
        let argv = [self.programs.find(program)?].into_iter().chain(pool).chain(rest).collect();
        let (mut command, mut last) = (self.command(argv, Access::default()), String::new());
        command.limits.time_ms = if arguments.first() == Some(&"rm") { u64::MAX } else { TIME_LIMIT_MS };
        let ended = self.programs.run(program, command, &[], |line| line.clone_into(&mut last)).await;
        let remedy = "check `ceph status`, and `host.ceph` in blixardd.toml";
        match ended.map_err(|error| unusable(image, format!("{error}; {remedy}")))? {
            (0, output) => Ok(Some(output)),
            (ENOENT, _) if program.name == RBD.name && !last.contains("pool") => Ok(None),
            _ => Err(unusable(image, format!("{}; {remedy}", program.failed(last)))),
        }
    }

    async fn run(&self, image: &str, program: Program, arguments: &[&str]) -> Result<Vec<u8>, CopyError> {
        self.try_run(image, program, arguments).await?.ok_or_else(|| self.missing(image))
    }

    pub(crate) fn missing(&self, image: &str) -> CopyError {
        let reason = format!(
            "it is missing from the pool {}; run `blixard backup restore`, or `blixard volume forget` to start with an empty volume",
            self.access.pool
        );
        unusable(image, reason)
    }

    /// The size in bytes, if the image exists.
    pub(crate) async fn size(&self, image: &str) -> Result<Option<u64>, CopyError> {
        #[derive(Deserialize)]
        struct Info {
            size: u64,
        }
        let output = self.try_run(image, RBD, &["info", "--format=json", image]).await?;
        let info = output.map(|json| serde_json::from_slice::<Info>(&json)).transpose();
        Ok(info.map_err(|error| unusable(image, error.to_string()))?.map(|info| info.size))
    }

    /// Ceph removes no image that a client has open, and waits 30 s for one that was killed.
    pub(crate) async fn remove(&self, image: &str) -> Result<(), CopyError> {
        self.block_clients(image, None).await?;
        self.try_run(image, RBD, &["rm", "--no-progress", image]).await.map(drop)
    }

    fn address(&self, image: &str) -> String {
        format!("rbd:{}/{image}:id={}", self.access.pool, self.access.user)
    }

    /// Creates an image from a raw file. It gets its name only when it is complete, and only then replaces another.
    pub(crate) async fn upload(
        &self,
        file: &Path,
        image: &str,
        attempt: u64,
        replaces: bool,
    ) -> Result<(), CopyError> {
        let (new, (dir, name)) = (format!("{image}.new-{attempt}"), qemu::split(file));
        self.try_run(image, RBD, &["rm", "--no-progress", &new]).await?;
        self.convert(dir, &[&name, &self.address(&new)], |_| ()).await?;
        if replaces {
            self.remove(image).await?;
        }
        let destination = format!("{}/{image}", self.access.pool);
        self.run(image, RBD, &["rename", &new, &destination]).await.map(drop)
    }

    /// Copies an image to an empty file of its size. `progress` gets hundredths of a percent.
    pub(crate) async fn download(
        &self,
        image: &str,
        file: &Path,
        progress: impl Fn(u64) + Send,
    ) -> Result<(), CopyError> {
        let (dir, name) = qemu::split(file);
        self.convert(dir, &["-n", "--target-is-zero", &self.address(image), &name], progress).await
    }

    async fn convert(
        &self,
        dir: &Path,
        arguments: &[&str],
        progress: impl Fn(u64) + Send,
    ) -> Result<(), CopyError> {
        let fixed = ["convert", "-p", "-t", "writeback", "-f", "raw", "-O", "raw"];
        let rest = fixed.iter().chain(arguments).map(|&argument| argument.to_owned());
        let argv = [self.programs.find(qemu::IMG)?].into_iter().chain(rest).collect();
        qemu::run(&self.programs, qemu::IMG, self.command(argv, qemu::access(dir)), progress).await
    }
}
