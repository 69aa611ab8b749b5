//! `blixard cluster backup`: writes the file that the daemon streams.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use atomic_write_file::AtomicWriteFile;
use blixard_api::v1::{BackupSummary, CreateBackupRequest, CreateBackupResponse};
use blixard_api::view::{count, size};
use clap::Args;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

use crate::error::{Failure, Result};
use crate::output::{Format, create_private};
use crate::session::{Session, call};

const EXAMPLES: &str = "\
Examples:
  blixard cluster backup /mnt/blixard.backup --recipient age1...
  blixard cluster backup - --unencrypted | restic backup --stdin";

/// Write a backup of the running cluster to a file.
///
/// The backup contains the cluster's state and its CA key, but no closures and no volumes. Run this command as root on
/// a server, or as an admin of the policy. Restore the backup with `blixardd recover --from FILE`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct BackupArgs {
    /// File to write, with mode 0600. An existing file is replaced atomically. `-` is standard output.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Encrypt the backup to this age public key. Can be repeated.
    #[arg(long = "recipient", value_name = "KEY")]
    pub(crate) recipients: Vec<String>,
    /// Do not encrypt the backup. The file then reveals the cluster's keys and secrets.
    #[arg(long, conflicts_with = "recipients")]
    pub(crate) unencrypted: bool,
}

/// Only servers have the service.
fn hint_at_role(status: tonic::Status) -> Failure {
    if status.code() != tonic::Code::Unimplemented {
        return status.into();
    }
    Failure::refused("this node cannot back up the cluster")
        .hint("run the command on a node with the `server` role")
}

pub(super) async fn run(session: &mut Session<'_>, args: BackupArgs) -> Result {
    let BackupArgs { file, recipients, unencrypted } = args;
    let encrypted = !recipients.is_empty();
    let is_stream = file.as_os_str() == "-";
    if is_stream && (session.out.terminal.is_some() || session.format == Format::Json) {
        return Err(Failure::usage("cannot write a backup to a terminal, or together with JSON output")
            .hint("pass a file name, or redirect standard output and leave out `--json`"));
    }
    crate::flake::check_outside_flakes(if is_stream { session.out_file } else { Some(&file) }, "a backup")?;
    // Without a user who sees the error, the server refuses, and reports that as a problem.
    if !encrypted && !unencrypted && session.can_ask {
        return Err(Failure::usage("the backup would not be encrypted")
            .hint("pass `--recipient` with a public key from `age-keygen`, or `--unencrypted`"));
    }
    let request = call(CreateBackupRequest { recipients, unencrypted });
    let stream = session.backups().create_backup(request).await.map_err(hint_at_role)?.into_inner();
    let BackupSummary { revision, nodes, vms, size: bytes } = if is_stream {
        // Unlike other output, a backup that ends at a closed pipe is a failure.
        let unwritable = |error| Failure::internal(error).context("cannot write the backup".to_owned());
        copy(stream, session.out, unwritable).await?
    } else {
        save(&file, stream).await?
    };
    let file = file.display().to_string();
    let form = if encrypted { "encrypted" } else { "not encrypted; keep it secret" };
    let contents = format!("{} and {}", count(nodes, "node"), count(vms, "VM"));
    let summary = format!("backed up {contents} at revision {revision} ({}, {form})", size(bytes));
    if is_stream {
        session.reporter.line(summary);
        return Ok(());
    }
    let json = serde_json::json!({
        "file": file, "revision": revision, "nodes": nodes, "vms": vms, "bytes": bytes, "encrypted": encrypted,
    });
    session.print_line(&json, format_args!("{file}: {summary}"))
}

/// Writes the backup that the daemon streams to `path`. An earlier backup is replaced only once the new one is complete
/// and durable.
async fn save(
    path: &Path,
    stream: impl Stream<Item = Result<CreateBackupResponse, Status>> + Unpin,
) -> Result<BackupSummary> {
    let unwritable = |error| Failure::usage(error).context(format!("cannot write {}", path.display()));
    let mut file = create(path).map_err(unwritable)?;
    let summary = copy(stream, &mut file, unwritable).await?;
    file.commit().map_err(unwritable)?;
    Ok(summary)
}

/// Writes the whole backup to `file`, or fails.
async fn copy(
    mut stream: impl Stream<Item = Result<CreateBackupResponse, Status>> + Unpin,
    file: &mut impl Write,
    unwritable: impl Fn(io::Error) -> Failure,
) -> Result<BackupSummary> {
    let mut summary = None;
    let mut written = 0;
    while let Some(message) = stream.next().await {
        let message = message?;
        summary = summary.or(message.summary);
        file.write_all(&message.chunk).map_err(&unwritable)?;
        written += message.chunk.len() as u64;
    }
    let incomplete = || Failure::internal("the daemon sent an incomplete backup");
    let summary = summary.filter(|summary| summary.size == written).ok_or_else(incomplete)?;
    file.flush().map_err(unwritable)?;
    Ok(summary)
}

fn create(path: &Path) -> io::Result<AtomicWriteFile> {
    // Reject a destination that is not a regular file, because renaming the finished backup into place would replace a
    // device or a symlink such as /dev/stdout.
    if path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
        return Err(io::Error::other("it exists and is not a regular file"));
    }
    create_private(path)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn first(size: u64) -> CreateBackupResponse {
        let summary = Some(BackupSummary { size, ..BackupSummary::default() });
        CreateBackupResponse { summary, chunk: "new".into() }
    }

    #[tokio::test]
    async fn backup_replaces_readable_file_with_private_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup");
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let second = CreateBackupResponse { summary: None, chunk: "er".into() };
        save(&path, tokio_stream::iter([Ok(first(5)), Ok(second)])).await.unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "newer");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[tokio::test]
    async fn interrupted_backup_keeps_earlier_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup");
        fs::write(&path, "old").unwrap();
        for messages in [vec![], vec![Ok(first(5))], vec![Ok(first(3)), Err(Status::unavailable("stopped"))]]
        {
            save(&path, tokio_stream::iter(messages)).await.unwrap_err();
            assert_eq!(fs::read_to_string(&path).unwrap(), "old");
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "a temporary file remains");
        }
    }

    #[tokio::test]
    async fn symlink_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("link");
        std::os::unix::fs::symlink("elsewhere", &path).unwrap();
        let failure = save(&path, tokio_stream::iter([Ok(first(3))])).await.unwrap_err();
        assert_eq!(failure.causes().collect::<Vec<_>>(), ["it exists and is not a regular file"]);
    }
}
