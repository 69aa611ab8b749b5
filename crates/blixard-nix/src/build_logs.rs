//! Keeps the logs of failed evaluations and builds as files in one directory.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use async_trait::async_trait;
use blixard_core::model::FAILED_BUILDS_KEPT;
use blixard_core::ports::build_logs::BuildLogs;
use blixard_model::DeploymentId;

/// The directory is created on first use.
#[derive(Debug)]
pub struct LogFiles(pub PathBuf);

fn write(dir: &Path, id: DeploymentId, text: &str) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let dated = |entry: io::Result<fs::DirEntry>| {
        let entry = entry.ok()?;
        Some((entry.metadata().ok()?.modified().ok()?, entry.path()))
    };
    let mut earlier: Vec<_> = fs::read_dir(dir)?.filter_map(dated).collect();
    earlier.sort();
    for (_, file) in earlier.iter().rev().skip(FAILED_BUILDS_KEPT - 1) {
        // A concurrent write may have removed it.
        let _ = fs::remove_file(file);
    }
    fs::write(dir.join(format!("{id}.log")), text)
}

#[async_trait]
impl BuildLogs for LogFiles {
    async fn write(&self, id: DeploymentId, text: String) -> io::Result<()> {
        let dir = self.0.clone();
        tokio::task::spawn_blocking(move || write(&dir, id, &text)).await?
    }

    async fn read(&self, id: DeploymentId) -> io::Result<String> {
        // A full disk may have cut the file within a character.
        Ok(String::from_utf8_lossy_owned(tokio::fs::read(self.0.join(format!("{id}.log"))).await?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_newest_logs_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let logs = LogFiles(dir.path().join("logs"));
        blixard_fakes::git::check_build_logs(&logs).await;
        for number in 0..150 {
            logs.write(DeploymentId([number; 16]), "text".to_owned()).await.unwrap();
        }
        assert_eq!(fs::read_dir(&logs.0).unwrap().count(), FAILED_BUILDS_KEPT);
        assert_eq!(logs.read(DeploymentId([149; 16])).await.unwrap(), "text");
    }
}
