//! Delivers a generation's images to a running guest, and activates it there. A restarted daemon repeats all steps.

use std::fs::File;
use std::io::{BufReader, Error, Read, Result};
use std::path::Path;
use std::time::Duration;

use blixard_core::fencing::assignment::RunIntent;
use blixard_core::host::reconcile::{SwitchPhase, SwitchRecord};
use blixard_model::{StorePath, VmId};
use serde::Deserialize;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{Outcome, retry_later, unless_cancelled};
use crate::Host;
use crate::resource::switch::{DRIVE_BYTES, append, store};

/// In the guest agent's `PATH`. modules/guest/switch has it.
const PROGRAM: &str = "blixard-switch";
const MANIFEST: &str = "share/blixard/switch.json";
const MANIFEST_BYTES_MAX: u64 = 4096;
/// A multiple of every block size, so that a file system can share the blocks with the store.
const ALIGNMENT: u64 = 1 << 20;

#[derive(Deserialize)]
struct Manifest {
    system: String,
    /// The lowest first.
    images: Vec<Image>,
}

#[derive(Deserialize)]
struct Image {
    file: StorePath,
    /// A guest that has this path does not need the image.
    root: String,
}

/// Only waits are cancelled, so no write can reach the files of the VM's next unit.
pub(crate) struct Switch {
    pub(crate) host: Host,
    pub(crate) vm: VmId,
    pub(crate) run: RunIntent,
    pub(crate) record: SwitchRecord,
    pub(crate) cancel: CancellationToken,
}

impl Switch {
    pub(crate) async fn run(mut self) -> Outcome {
        let (vm, generation) = (self.vm.clone(), self.run.generation);
        self.record.phase = self.activate().await.unwrap_or_else(|error| {
            tracing::warn!(%vm, %generation, %error, "cannot switch the guest; it restarts instead");
            SwitchPhase::NeedsRestart
        });
        if let Err(error) = self.store().await {
            tracing::warn!(%vm, %error, "cannot record a switch; retrying");
            return retry_later().await;
        }
        tracing::info!(%vm, %generation, result = ?self.record.phase, "finished a switch");
        Outcome::Switched
    }

    async fn store(&self) -> Result<()> {
        store(&self.host, &self.vm, &self.run, &self.record).await
    }

    async fn activate(&mut self) -> Result<SwitchPhase> {
        self.store().await?;
        self.host.guests.set_generation(&self.vm, self.run.generation.0);
        let path = format!("{}/{MANIFEST}", self.run.closure.root);
        let read =
            move || Ok(serde_json::from_reader(BufReader::new(open(&path)?.0.take(MANIFEST_BYTES_MAX)))?);
        let Manifest { system, images } = self.host.files().blocking(read).await?;
        for image in images {
            if !self.has(&image.root).await? {
                self.deliver(image.file).await?;
            }
        }
        if !self.has(&system).await? {
            return Err(Error::other("the guest's store lacks the new system"));
        }
        Ok(match self.command(&["activate", &system, &self.record.number.to_string()]).await? {
            Some((0, _)) => SwitchPhase::Activated,
            Some((status, reason)) if reason.is_empty() => {
                SwitchPhase::Failed(format!("{PROGRAM} exited with status {status}"))
            }
            Some((_, reason)) => SwitchPhase::Failed(reason),
            None => SwitchPhase::TimedOut,
        })
    }

    async fn has(&self, path: &str) -> Result<bool> {
        let result = self.command(&["has", path]).await?;
        Ok(result.ok_or_else(|| Error::other("the guest does not respond"))?.0 == 0)
    }

    async fn deliver(&mut self, file: StorePath) -> Result<()> {
        let (image, size) = self.host.files().blocking(move || open(&file.to_string())).await?;
        // The header comes first.
        let offset = self.record.drive_bytes.max(1).next_multiple_of(ALIGNMENT);
        if offset + size > DRIVE_BYTES {
            return Err(Error::other("the switch drive is full"));
        }
        // The space is taken first, so that a repetition never overwrites what the guest has mounted.
        self.record.drive_bytes = offset + size;
        self.store().await?;
        append(&self.host, &self.vm, image, offset).await?;
        match self.command(&["add", &offset.to_string(), &size.to_string()]).await? {
            Some((0, _)) => Ok(()),
            other => {
                Err(Error::other(format!("the guest cannot mount an image: {}", other.unwrap_or_default().1)))
            }
        }
    }

    /// Returns the exit status and the output, or `None` at the health deadline.
    async fn command(&self, arguments: &[&str]) -> Result<Option<(u8, String)>> {
        let argv = [PROGRAM].iter().chain(arguments).map(|&word| word.to_owned()).collect();
        let deadline = Duration::from_millis(self.run.spec.health.deadline_ms);
        let run = timeout(deadline, self.host.guests.run(&self.vm, self.record.main_pid, argv));
        let result = unless_cancelled(&self.cancel, run).await;
        result.ok_or_else(|| Error::other("the VM is stopping"))?.ok().transpose().map_err(Error::other)
    }
}

/// Returns a file of the store and its size. A flake chooses the path, so a link must not lead to a file of the host.
fn open(path: &str) -> Result<(File, u64)> {
    if std::fs::canonicalize(path)? != Path::new(path) || !Path::new(path).is_file() {
        return Err(Error::other(format!("{path} is not a regular file")));
    }
    let file = File::open(path)?;
    let size = file.metadata()?.len();
    Ok((file, size))
}
