//! Commands for the supervisor, sent as lines on its standard input.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ChildStdin;

use anyhow::Context as _;
use parking_lot::Mutex;

use crate::process;

/// The supervisor's standard input.
#[derive(Debug)]
pub(crate) enum Orders {
    /// A pipe. Closing it destroys the cluster.
    Pipe(Mutex<ChildStdin>),
    /// A FIFO that any process can write to.
    Fifo(PathBuf),
}

pub(super) fn fifo_path(test_cluster: &Path) -> PathBuf {
    test_cluster.join("orders")
}

impl Orders {
    pub(super) fn pipe(stdin: ChildStdin) -> Self {
        Self::Pipe(Mutex::new(stdin))
    }

    pub(super) fn fifo(test_cluster: &Path) -> anyhow::Result<Self> {
        let path = fifo_path(test_cluster);
        if !path.exists() {
            process::run(&["mkfifo", &path.display().to_string()])?;
        }
        Ok(Self::Fifo(path))
    }

    pub(crate) fn send(&self, order: &str) -> anyhow::Result<()> {
        let line = format!("{order}\n");
        match self {
            Self::Pipe(stdin) => stdin.lock().write_all(line.as_bytes()),
            // Also opened for reading, because opening a FIFO without a reader would block.
            Self::Fifo(path) => OpenOptions::new()
                .read(true)
                .write(true)
                .open(path)
                .and_then(|mut fifo| fifo.write_all(line.as_bytes())),
        }
        .with_context(|| format!("cannot send `{order}`: the supervisor has exited"))
    }
}
