//! Copies the images of an export to the work directory of a restore on another host.
//!
//! A stream has the image's size, and then each extent's length, offset and data. A length of 0 ends it.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixStream;

use async_trait::async_trait;
use blixard_core::ports::copies::{CopyError, ImageReader as _, Job};
use blixard_core::ports::moves::{MoveCall, MoveStream, MoveTarget};
use blixard_model::Sha256Hash;
use parking_lot::Mutex;
use tokio::io::{AsyncWriteExt as _, BufWriter};
use tokio::task::JoinSet;

use super::failure;
use crate::copies::file::{self, CHUNK, Reader, SYNC_BYTES};
use crate::copies::{DiskCopies, image_in};
use crate::disk::{Pulse, cancellable, failed};

pub(super) struct Offer {
    copies: DiskCopies,
    job: Job,
    senders: Mutex<JoinSet<()>>,
}

impl Offer {
    pub(super) fn new(copies: &DiskCopies, job: Job) -> Self {
        Self { copies: copies.clone(), job, senders: Mutex::default() }
    }
}

#[async_trait]
impl MoveTarget for Offer {
    async fn call(&self, _: MoveCall, _: Vec<u8>) -> Result<Vec<Sha256Hash>, CopyError> {
        Err(failure("the operation is not a move"))
    }

    async fn connect(&self, stream: MoveStream) -> Result<OwnedFd, CopyError> {
        let name = match &stream {
            MoveStream::Offered(name) if self.job.order.volumes.contains_key(name) => {
                self.job.order.stored_name(name)
            }
            _ => return Err(failure("the export has no such volume")),
        };
        let dir = self.copies.exported_dir(&self.job).await?;
        let image = Reader::new(file::open(&dir, name)?, image_in(&dir, name))?;
        let (sender_end, other) = tokio::net::UnixStream::pair().map_err(failed("send", &dir))?;
        self.senders.lock().spawn(async {
            if let Err(error) = send(image, BufWriter::new(sender_end)).await {
                tracing::warn!(%error, "cannot send an image");
            }
        });
        other.into_std().map(OwnedFd::from).map_err(failed("send", &dir))
    }
}

async fn send(mut image: Reader, mut stream: BufWriter<tokio::net::UnixStream>) -> io::Result<()> {
    stream.write_u64(image.size()).await?;
    while let Some(extent) = image.next().await.map_err(io::Error::other)? {
        stream.write_u64(extent.data.len() as u64).await?;
        stream.write_u64(extent.offset).await?;
        stream.write_all(&extent.data).await?;
    }
    stream.write_u64(0).await?;
    stream.flush().await
}

fn receive(mut stream: impl Read, image: &File, size_max: u64, pulse: &Pulse) -> io::Result<()> {
    let number = |stream: &mut dyn Read, max: u64| {
        let mut bytes = [0; 8];
        stream.read_exact(&mut bytes)?;
        Some(u64::from_be_bytes(bytes))
            .filter(|number| *number <= max)
            .ok_or_else(|| io::Error::other("the image is larger than its volume"))
    };
    let (size, mut data, mut unsynced) = (number(&mut stream, size_max)?, Vec::new(), 0);
    image.set_len(size)?;
    while let length @ 1.. = number(&mut stream, size.min(CHUNK as u64))? {
        let offset = number(&mut stream, size - length)?;
        data.resize(usize::try_from(length).map_err(io::Error::other)?, 0);
        stream.read_exact(&mut data).and_then(|()| image.write_all_at(&data, offset))?;
        unsynced += length;
        if unsynced >= SYNC_BYTES {
            unsynced = 0;
            file::flush(image)?;
        }
        pulse(offset, size)?;
    }
    Ok(())
}

pub(super) async fn fetch(copies: &DiskCopies, job: &Job, source: &dyn MoveTarget) -> Result<(), CopyError> {
    let work = copies.fresh_work_dir(job).await?;
    for (name, image) in &job.order.volumes {
        let stream =
            BufReader::new(UnixStream::from(source.connect(MoveStream::Offered(name.clone())).await?));
        let (path, size_max) = (image_in(&work, name), image.size_mib << 20);
        let received = cancellable(&job.progress, move |pulse| {
            receive(stream, &file::create(&path, 0)?, size_max, pulse).map_err(|cause| match cause.kind() {
                io::ErrorKind::UnexpectedEof => failure("the other host has stopped sending; try again"),
                _ => failed("write", &path)(cause),
            })
        });
        file::within_space(&work, received).await?;
    }
    copies.finish_copy(job).await
}
