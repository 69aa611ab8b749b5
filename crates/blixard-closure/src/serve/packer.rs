//! Packs one caller's NARs sequentially on a blocking thread.

use std::io;
use std::sync::Arc;

use blixard_api::v1::NarPart;
use blixard_model::Manifest;
use tokio::sync::mpsc;
use tonic::Status;

use crate::limits::Throttle;
use crate::nar;

pub(super) enum Work {
    Pack(u32),
    Fail(Status),
}

pub(super) struct Packer {
    pub(super) manifest: Arc<Manifest>,
    pub(super) throttle: Throttle,
    pub(super) sender: mpsc::Sender<Result<NarPart, Status>>,
}

impl Packer {
    /// Sends the requested store paths as NARs, until the requests end or the caller disconnects.
    pub(super) fn run(&self, mut wanted: mpsc::Receiver<Work>) {
        while let Some(work) = wanted.blocking_recv() {
            let packed = match work {
                Work::Pack(path) => self.pack(path),
                Work::Fail(status) => Err(status),
            };
            if let Err(status) = packed {
                let _ = self.sender.blocking_send(Err(status));
                return;
            }
        }
    }

    fn pack(&self, path: u32) -> Result<(), Status> {
        let record = self.manifest.records().get(path as usize);
        let record =
            record.ok_or_else(|| Status::out_of_range(format!("path index {path} is out of range")))?;
        nar::pack(record.path.as_path(), |data, last| {
            if let Some(delay) = self.throttle.delay(data.len()) {
                std::thread::sleep(delay);
            }
            let sent = self.sender.blocking_send(Ok(NarPart { path, data, last }));
            sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
        })
        .map_err(|error| Status::unavailable(format!("{}: {}", record.path, blixard_model::chain(&error))))
    }
}
