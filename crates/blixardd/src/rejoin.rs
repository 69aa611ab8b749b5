//! `blixardd rejoin`: returns a node that a recovery has cut off to its cluster, with its volumes.
//!
//! ```text
//! check the token ─▶ shut the guests down ─▶ join, into a staging directory ─▶ exchange the cluster's files
//! ```
//! The guests stop first, because the cluster ends their placements when it admits the node. No volume is touched, and
//! the command can be repeated after a failure at any step, and after its success.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{fmt, fs};

use blixard_api::v1::Rejoin;
use blixard_core::ports::Clock as _;
use blixard_model::text::count;
use blixard_pki::{FileError, JoinToken, JoinTokenError, KeyFiles};
use blixard_storage::DiskVolumes;
use clap::Args;

use crate::cluster_backup::{CLUSTER_FILES, move_durably};
use crate::compose::{LOG_MARKER, applicant};
use crate::config::Config;
use crate::drain::{DrainError, end_all_guests};
use crate::identity::{IdentityError, NodeFile, prepare_data_dir};
use crate::net::join::{Applicant, JoinError, request_admission, save_membership};
use crate::system::SystemClock;
use crate::{fail, file};

const STAGING: &str = "rejoin.tmp";

#[derive(Debug, Args)]
pub(crate) struct RejoinArguments {
    /// The token from `blixard cluster token create --node NAME`, or `-` to read it from standard input
    #[arg(value_name = "TOKEN")]
    token: String,
}

#[derive(Debug, thiserror::Error)]
enum RejoinError {
    #[error("blixardd is running; stop it first: systemctl stop blixardd")]
    Running,
    #[error(
        "this machine has no node certificate, so it was never in a cluster with other nodes; use `blixard cluster join`"
    )]
    NoMember,
    #[error(transparent)]
    Token(#[from] JoinTokenError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Keys(#[from] FileError),
    #[error("cannot rejoin the cluster")]
    Join(#[from] JoinError),
    #[error(transparent)]
    Guests(#[from] DrainError),
    #[error("cannot complete the rejoin; fix the cause, and run the command again")]
    System(#[from] io::Error),
}

/// The volumes that the cluster and this host record, as `TENANT/VM:VOLUME`.
struct Volumes {
    recorded: BTreeSet<String>,
    present: BTreeSet<String>,
    images: PathBuf,
}

impl fmt::Display for Volumes {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "The cluster has {} on this node.", count(self.recorded.len(), "volume"))?;
        self.present.difference(&self.recorded).try_for_each(|volume| {
            writeln!(
                out,
                "Warning: the cluster has no record of volume {volume} below {}. The daemon reports it when it starts. If the VM \
                 has other images too, it waits for your choice; see `blixard status`.",
                self.images.display()
            )
        })
    }
}

pub(crate) fn main(config: &Config, arguments: &RejoinArguments) -> ExitCode {
    let log = tracing_subscriber::fmt().with_ansi(false).without_time().with_target(false);
    log.with_writer(io::stderr).init();
    match rejoin(config, &arguments.token) {
        Ok(volumes) => {
            let volumes = volumes.map_or_default(|volumes| volumes.to_string());
            let next_step = "This node has rejoined. Next step:\n  systemctl start blixardd";
            let _ = writeln!(io::stdout(), "{volumes}{next_step}");
            ExitCode::SUCCESS
        }
        Err(error) => fail(&error, 1),
    }
}

/// Returns `None` if an earlier run had joined.
fn rejoin(config: &Config, token: &str) -> Result<Option<Volumes>, RejoinError> {
    if UnixStream::connect(&config.api.socket).is_ok() {
        return Err(RejoinError::Running);
    }
    let token = if token == "-" { file::read_text(Path::new("/dev/stdin"))? } else { token.to_owned() };
    let (token, data_dir) = (token.parse()?, &config.storage.data_dir);
    let staging = data_dir.join(STAGING);
    let mut volumes = None;
    if NodeFile::read(&staging)?.is_none() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        volumes = runtime.block_on(join_into(&staging, config, &token))?;
        if volumes.is_none() {
            fs::remove_dir_all(staging)?;
            return Ok(None);
        }
    }
    exchange_files(&staging, data_dir)?;
    Ok(volumes)
}

/// Returns `None` if the node is already a member. Its log must then stay, because it may have voted.
async fn join_into(
    staging: &Path,
    config: &Config,
    token: &JoinToken,
) -> Result<Option<Volumes>, RejoinError> {
    let credentials = KeyFiles::below(&config.storage.data_dir).credentials()?;
    let former = credentials.ok_or(RejoinError::NoMember)?.identity();
    let request = |dry_run| {
        let cluster_id = former.cluster.0.to_vec().into();
        let rejoin = Rejoin { cluster_id, node: former.node.0, dry_run, serial: former.serial.0 };
        applicant(config).map(|applicant| Applicant { rejoin: Some(rejoin), ..applicant })
    };
    prepare_data_dir(staging)?;
    let files = KeyFiles::below(staging);
    let key = files.next_key()?;
    if request_admission(token, &request(true)?, &key).await?.is_member {
        return Ok(None);
    }
    end_all_guests().await?;
    let response = request_admission(token, &request(false)?, &key).await?;
    save_membership(token, &files, &key, &response, staging)?;
    let present = DiskVolumes::new(&config.host.state_dir).local_volumes();
    Ok(Some(Volumes {
        recorded: response.volumes.into_iter().collect(),
        present: present.iter().map(|(volume, _)| volume.to_string()).collect(),
        images: config.host.state_dir.join("vms"),
    }))
}

/// `node.json` leaves the staging directory last, and `pki` before it, so their presence shows how far an earlier run got.
fn exchange_files(staging: &Path, data_dir: &Path) -> Result<(), RejoinError> {
    if KeyFiles::below(staging).dir().exists() {
        let aside = data_dir.join(format!("before-rejoin-{}", SystemClock.wall().0));
        prepare_data_dir(&aside)?;
        for name in CLUSTER_FILES.into_iter().chain([LOG_MARKER]) {
            move_durably(name, data_dir, &aside)?;
        }
    }
    CLUSTER_FILES.iter().try_for_each(|name| move_durably(name, staging, data_dir))?;
    Ok(fs::remove_dir_all(staging)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_exchange_ends_with_the_new_keys_and_the_old_volumes() {
        for moved in [&[][..], &["log"], &["log", "log.begun", "pki", "node.json", "new keys"]] {
            let dir = tempfile::tempdir().unwrap();
            let (data_dir, staging) = (dir.path(), dir.path().join(STAGING));
            let write = |path: PathBuf, text: &str| {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            };
            for name in ["log/a", "log.begun", "pki/key", "node.json", "vms/data.img", "volumes/data.json"] {
                if !moved.contains(&name.split('/').next().unwrap()) {
                    write(data_dir.join(name), "old");
                }
            }
            write(if moved.contains(&"new keys") { data_dir } else { &staging }.join("pki/key"), "new");
            write(staging.join("node.json"), "new");
            exchange_files(&staging, data_dir).unwrap();
            let read = |name| fs::read_to_string(data_dir.join(name)).unwrap_or_default();
            let found =
                ["pki/key", "node.json", "vms/data.img", "volumes/data.json", "log/a", "log.begun"].map(read);
            assert_eq!(found, ["new", "new", "old", "old", "", ""], "{moved:?}");
        }
    }
}
