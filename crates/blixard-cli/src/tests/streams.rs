//! `-` in place of a file, and a contexts file that is too large.

use std::io::{self, Write};

use blixard_api::v1::backup_service_server::{BackupService, BackupServiceServer};
use blixard_api::v1::{BackupSummary, CreateBackupRequest, CreateBackupResponse};
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status};

use super::daemon::{Daemon, Script};
use super::{blixard_with, environment};
use crate::context::ContextsFile;
use crate::terminal::Terminal;

struct Backups;

#[tonic::async_trait]
impl BackupService for Backups {
    type CreateBackupStream = tokio_stream::Once<Result<CreateBackupResponse, Status>>;

    async fn create_backup(
        &self,
        _: Request<CreateBackupRequest>,
    ) -> Result<Response<Self::CreateBackupStream>, Status> {
        let summary = Some(BackupSummary { size: 6, ..Default::default() });
        Ok(Response::new(tokio_stream::once(Ok(CreateBackupResponse { summary, chunk: "backup".into() }))))
    }
}

struct ClosedPipe;

impl Write for ClosedPipe {
    fn write(&mut self, _: &[u8]) -> io::Result<usize> {
        Err(io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn backup_goes_to_a_pipe_whole_or_fails() {
    let dir = tempfile::tempdir().unwrap();
    let (socket, mut serving) = (dir.path().join("socket"), tokio::task::JoinSet::new());
    let router = tonic::transport::Server::builder().add_service(BackupServiceServer::new(Backups));
    serving.spawn(router.serve_with_incoming(UnixListenerStream::new(UnixListener::bind(&socket).unwrap())));

    let ran = blixard_with(&socket, "cluster backup -", |_| {}).await;
    assert!(ran.code == 0 && ran.out == "backup" && ran.err.contains("not encrypted"), "{ran}");
    for (words, terminal) in
        [("cluster backup -", Some(Terminal::new(|| 80, None, None))), ("cluster backup - --json", None)]
    {
        let ran = blixard_with(&socket, words, |environment| environment.out_terminal = terminal).await;
        assert_eq!((ran.code, ran.out.as_str()), (2, ""));
    }
    let words = ["blixard", "--socket", socket.to_str().unwrap(), "cluster", "backup", "-"].map(Into::into);
    assert_eq!(crate::run::run(words, environment(&mut ClosedPipe, &mut Vec::new())).await, 1);
}

#[tokio::test]
async fn dash_is_standard_input_or_refused() {
    let daemon = Daemon::start(Script::default());
    for (words, error) in [
        ("volume import web:data -", "`./-`"),
        ("man -", "`./-`"),
        ("doctor --state-dir -", "`./-`"),
        ("secret set key --from-file -", "from standard input: it is empty"),
    ] {
        let ran = daemon.blixard(words).await;
        assert!(ran.code == 2 && ran.err.contains(error), "{words}: {ran}");
    }
}

#[test]
fn endless_contexts_file_is_refused() {
    let Err(failure) = ContextsFile(Some("/dev/zero".into())).read() else { panic!("it was read") };
    assert_eq!(failure.causes().collect::<Vec<_>>(), ["it is larger than the limit of 1 MiB"]);
}
