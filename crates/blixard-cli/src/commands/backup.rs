//! `blixard backup`: the backups of VMs' volumes.

mod history;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use blixard_api::v1::{
    self, BackupSource, BackupStatusRequest, CreateVolumeBackupRequest, RestoreBackupRequest,
    VerifyBackupRequest,
};
use blixard_api::view::{Label as _, backup_reason, one_line, utc};
use blixard_model::{NodeName, RepositoryName, VmId};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::error::{Failure, Result};
use crate::operation::restore::{self, RestoreArgs};
use crate::operation::{self, OperationWait, files};
use crate::output::json::some;
use crate::output::table::Table;
use crate::output::{Out, or_nothing};
use crate::session::{Session, call, request_id, unconfirmed, waiting_call};

/// How long a host may take to read a repository's list, and then a backup's.
const REPOSITORY_WAIT: Duration = Duration::from_mins(4);

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Back up all local volumes of a VM to a restic repository.
    ///
    /// A QEMU guest keeps running. Other guests must be stopped. The repository is created at its first use.
    #[command(after_help = "Example:\n  blixard backup create shop/db")]
    Create {
        /// VM name: `tenant/name`, or `name` in your only tenant or in `default`.
        #[arg(value_name = "VM")]
        vm: VmId,
        /// The repository. Defaults to the VM's `backup.to`, or else to its tenant's only one.
        #[arg(long, value_name = "NAME")]
        repository: Option<RepositoryName>,
        /// Create the repository again if it has vanished.
        #[arg(long)]
        init: bool,
        /// Keep this backup until it is unpinned or deleted, whatever `backup.keep` says.
        #[arg(long)]
        pin: bool,
        #[command(flatten)]
        wait: OperationWait,
    },
    /// List a VM's backups, or without a VM the latest result of each.
    #[command(
        visible_alias = "ls",
        after_help = "Examples:\n  blixard backup list\n  blixard backup list shop/db"
    )]
    List {
        /// VM name. The VM need not exist any more.
        #[arg(value_name = "VM")]
        vm: Option<VmId>,
        #[command(flatten)]
        place: Place,
    },
    /// Restore a backup for a temporary VM without a network, and check that it becomes healthy.
    ///
    /// The VM itself and its data are not touched. The temporary VM is removed afterwards.
    #[command(after_help = "Example:\n  blixard backup verify shop/db")]
    Verify {
        #[command(flatten)]
        backup: BackupArg,
        #[command(flatten)]
        wait: OperationWait,
    },
    /// Replace or create a VM's volumes with those of a backup.
    ///
    /// The VM runs until the download is complete, and then restarts. Replaced data is kept as a snapshot. A VM that is
    /// not deployed gets the data when it is.
    #[command(
        after_help = "Examples:\n  blixard backup restore shop/db\n  blixard backup restore shop/db 4f2a9c1e --node beta --confirm\n  blixard backup restore shop/db --as shop/db-copy --confirm"
    )]
    Restore {
        #[command(flatten)]
        backup: BackupArg,
        /// Give the volumes to this VM of the same tenant instead.
        #[arg(long = "as", value_name = "VM")]
        to_vm: Option<String>,
        #[command(flatten)]
        restore: RestoreArgs,
    },
    /// List a directory in a backup. A disk must have ext4.
    #[command(
        override_usage = "blixard backup files [OPTIONS] <VM> [ID] [PATH]",
        after_help = "Examples:\n  blixard backup files shop/web\n  blixard backup files shop/web 4f2a9c1e /var/lib/shop"
    )]
    Files {
        /// The VM that was backed up. It need not exist any more.
        #[arg(value_name = "VM")]
        vm: VmId,
        /// A backup's ID, by default the newest. Then an absolute path in the guest, or `VOLUME:/path`.
        #[arg(value_name = "ID|PATH", num_args = 0..=2)]
        words: Vec<String>,
        #[command(flatten)]
        place: Place,
    },
    /// Copy a file or directory from a backup to this machine. A disk must have ext4.
    ///
    /// Only the needed parts of the backup are downloaded.
    #[command(
        override_usage = "blixard backup cp [OPTIONS] <VM> [ID] <PATH> <TARGET>",
        after_help = "Examples:\n  blixard backup cp shop/web /var/lib/shop/orders.db .\n  blixard backup cp shop/web 4f2a9c1e /var/lib/shop/uploads old-uploads"
    )]
    Cp {
        /// The VM that was backed up. It need not exist any more.
        #[arg(value_name = "VM")]
        vm: VmId,
        /// A backup's ID, by default the newest. Then an absolute path in the guest, or `VOLUME:/path`.
        #[arg(value_name = "ID|PATH", required = true)]
        words: Vec<String>,
        /// The path of the copy, an existing directory to copy into, or `-` for standard output.
        #[arg(value_name = "TARGET")]
        target: PathBuf,
        /// Replace a file that exists.
        #[arg(long)]
        replace: bool,
        #[command(flatten)]
        place: Place,
    },
    /// Check the structure of a VM's repository, and read the next part of its data.
    ///
    /// This also happens every week. Run it after a repair, to end the problem that a check has reported.
    #[command(after_help = "Example:\n  blixard backup check shop/db")]
    Check {
        /// A VM that is backed up to the repository.
        #[arg(value_name = "VM")]
        vm: VmId,
        #[command(flatten)]
        place: Place,
    },
    /// Keep a backup until it is unpinned or deleted, whatever `backup.keep` says.
    ///
    /// The backup gets another ID.
    #[command(after_help = "Example:\n  blixard backup pin shop/db 4f2a9c1e")]
    Pin(NamedBackup),
    /// Let `backup.keep` remove a pinned backup.
    ///
    /// The backup gets another ID.
    #[command(after_help = "Example:\n  blixard backup unpin shop/db 4f2a9c1e")]
    Unpin(NamedBackup),
    /// Remove a backup from its repository.
    ///
    /// Its space is freed when the repository is next pruned.
    #[command(
        visible_alias = "rm",
        after_help = "Example:\n  blixard backup delete shop/db 4f2a9c1e --confirm"
    )]
    Delete {
        #[command(flatten)]
        backup: NamedBackup,
        /// Show what would be deleted, without deleting it.
        #[arg(long)]
        dry_run: bool,
        /// Confirm the deletion. Otherwise only a preview is shown.
        #[arg(short = 'y', long, visible_alias = "yes")]
        confirm: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct NamedBackup {
    /// The VM that was backed up. It need not exist any more.
    #[arg(value_name = "VM")]
    vm: VmId,
    /// An ID from `blixard backup list VM`.
    #[arg(value_name = "ID", value_parser = backup_id)]
    id: String,
    #[command(flatten)]
    place: Place,
}

#[derive(Debug, Args)]
pub(crate) struct Place {
    /// The repository. Defaults to the VM's `backup.to`, or else to its tenant's only one.
    #[arg(long, value_name = "NAME", requires = "vm")]
    repository: Option<RepositoryName>,
    /// The host that reads the repository and gets the volumes. Defaults to the host of the VM's volumes.
    #[arg(long, value_name = "NODE", requires = "vm")]
    node: Option<NodeName>,
}

#[derive(Debug, Args)]
pub(crate) struct BackupArg {
    /// The VM that was backed up. It need not exist any more.
    #[arg(value_name = "VM")]
    vm: VmId,
    /// An ID from `blixard backup list VM`. Defaults to the newest backup; a restore needs one if their data differs.
    #[arg(value_name = "ID", value_parser = backup_id)]
    id: Option<String>,
    #[command(flatten)]
    place: Place,
}

fn backup_id(text: &str) -> Result<String, &'static str> {
    let is_id = (8..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_id
        .then(|| text.to_ascii_lowercase())
        .ok_or("expected 8 to 64 hexadecimal digits; `blixard backup list VM` shows the IDs")
}

fn text(name: Option<&impl ToString>) -> String {
    name.map_or_default(ToString::to_string)
}

impl Place {
    fn files(&self, vm: &VmId, words: &[String]) -> Result<v1::ReadFilesRequest> {
        let (id, path) = match words {
            [] => (None, "/"),
            [id] if backup_id(id).is_ok() => (Some(id), "/"),
            [path] => (None, path.as_str()),
            [id, path] => (Some(id), path.as_str()),
            _ => return Err(Failure::usage("expected at most one ID and one path")),
        };
        let invalid =
            |word: &str, problem| Failure::usage(format!("invalid value '{}': {problem}", one_line(word)));
        let backup =
            id.map_or(Ok(String::new()), |id| backup_id(id).map_err(|problem| invalid(id, problem)))?;
        let path = files::guest_path(path).map_err(|problem| invalid(path, problem))?;
        Ok(v1::ReadFilesRequest { source: Some(self.of(vm)), backup, path, ..Default::default() })
    }

    fn of(&self, vm: &VmId) -> BackupSource {
        BackupSource {
            vm: vm.to_string(),
            repository: text(self.repository.as_ref()),
            node: text(self.node.as_ref()),
        }
    }
}

pub(super) async fn run(session: &mut Session<'_>, command: BackupCommand) -> Result {
    let mut client = session.volume_backups();
    match command {
        BackupCommand::Create { vm, repository, init, pin, wait } => {
            if pin {
                session.require_supported_cluster().await?;
            }
            let request = CreateVolumeBackupRequest {
                request_id: request_id()?,
                vm: vm.to_string(),
                repository: text(repository.as_ref()),
                init,
                pin,
            };
            let begun = client.create(call(request)).await?.into_inner();
            operation::finish(session, begun, wait).await
        }
        BackupCommand::List { vm: None, .. } => statuses(session).await,
        BackupCommand::List { vm: Some(vm), place } => history::list(session, &vm, &place).await,
        BackupCommand::Check { vm, place } => {
            let v1::RepositoryCheck { repository, part, parts, error } =
                client.check(place.of(&vm)).await?.into_inner();
            if !error.is_empty() {
                return Err(Failure::unfinished(error));
            }
            let line = format!(
                "repository {repository}: no errors in its structure, or in part {part} of {parts} of its data"
            );
            session.print_line(&json!({ "repository": repository, "part": part, "parts": parts }), line)
        }
        BackupCommand::Files { vm, words, place } => files::list(session, place.files(&vm, &words)?).await,
        BackupCommand::Cp { words, .. } if words.iter().all(|word| backup_id(word).is_ok()) => {
            Err(Failure::usage("expected a path and a target after the ID"))
        }
        BackupCommand::Cp { vm, words, target, replace, place } => {
            files::copy(session, place.files(&vm, &words)?, &target, replace).await
        }
        BackupCommand::Pin(backup) => history::set_pinned(session, &backup, true).await,
        BackupCommand::Unpin(backup) => history::set_pinned(session, &backup, false).await,
        BackupCommand::Delete { backup, dry_run, confirm } => {
            history::delete(session, &backup, dry_run || !confirm).await?;
            if dry_run || confirm { Ok(()) } else { Err(unconfirmed()) }
        }
        BackupCommand::Verify { backup: BackupArg { vm, id, place }, wait } => {
            let request = VerifyBackupRequest {
                request_id: request_id()?,
                source: Some(place.of(&vm)),
                id: id.unwrap_or_default(),
            };
            session.survive_restarts();
            let begun = client.verify(waiting_call(request, REPOSITORY_WAIT)).await?.into_inner();
            operation::finish(session, begun, wait).await
        }
        BackupCommand::Restore { backup: BackupArg { vm, id, place }, to_vm, restore } => {
            session.announce_target();
            // A name without a tenant can only mean the backup's tenant.
            let to_vm = to_vm.map(|name| {
                if name.contains('/') { name } else { format!("{}/{name}", vm.tenant()) }.parse::<VmId>()
            });
            let to_vm = to_vm.transpose().map_err(Failure::usage)?.unwrap_or_else(|| vm.clone());
            let request = RestoreBackupRequest {
                request_id: request_id()?,
                source: Some(place.of(&vm)),
                id: id.unwrap_or_default(),
                to_vm: to_vm.to_string(),
                dry_run: restore.is_preview(),
            };
            session.survive_restarts();
            let begun = client.restore(waiting_call(request, REPOSITORY_WAIT)).await?.into_inner();
            restore::conclude(session, &to_vm, begun, restore).await
        }
    }
}

/// The settings and the latest result of a VM's backups, or of the cluster's.
fn status_json(status: &v1::BackupStatus) -> Value {
    let checks = status.checks.as_ref();
    json!({
        "vm": some(&status.vm),
        "repository": status.repository,
        "cron": some(&status.cron),
        "timeZone": some(&status.time_zone),
        "health": status.health().label(),
        "lastAtMs": status.last_at_ms,
        "nextAtMs": status.next_at_ms,
        "verifiedAtMs": checks.and_then(|checks| checks.verified_at_ms),
        "checkedAtMs": checks.and_then(|checks| checks.checked_at_ms),
        "reason": some(backup_reason(status)),
    })
}

async fn statuses(session: &mut Session<'_>) -> Result {
    let response = session.volume_backups().status(call(BackupStatusRequest::default())).await?.into_inner();
    let vms: Vec<_> = response.vms.iter().map(status_json).collect();
    let json = json!({ "vms": vms, "cluster": response.cluster.as_ref().map(status_json) });
    let rows: Vec<_> = response.cluster.into_iter().chain(response.vms).collect();
    let none = "no VM sets `blixard.vm.backup`";
    session.print_list(&json, rows.iter().map(subject), none, |out| write_statuses(out, &rows))
}

/// The cluster's own backup has no VM.
fn subject(status: &v1::BackupStatus) -> &str {
    if status.vm.is_empty() { "(cluster)" } else { &status.vm }
}

fn write_statuses(out: &mut Out<'_>, statuses: &[v1::BackupStatus]) -> io::Result<()> {
    let mut table = Table::new([
        "VM",
        "REPOSITORY",
        "SCHEDULE",
        "STATUS",
        "LAST",
        "NEXT",
        "VERIFIED",
        "CHECKED",
        "REASON",
    ]);
    for status in statuses {
        let checks = status.checks.as_ref();
        table.row([
            subject(status).to_owned(),
            one_line(&status.repository),
            or_nothing(some(one_line(&status.cron))),
            status.health().label().to_owned(),
            or_nothing(status.last_at_ms.map(|at| out.time(at))),
            or_nothing(status.next_at_ms.map(utc)),
            or_nothing(checks.and_then(|checks| checks.verified_at_ms).map(|at| out.time(at))),
            or_nothing(checks.and_then(|checks| checks.checked_at_ms).map(|at| out.time(at))),
            one_line(backup_reason(status)),
        ]);
    }
    table.wide_only(&["SCHEDULE", "CHECKED"]);
    table.write(out)
}
