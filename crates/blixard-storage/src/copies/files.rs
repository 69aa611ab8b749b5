//! Serves the image in a snapshot or a backup to the confined program that reads its file system, and reads shares.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use blixard_core::ports::copies::{CopyError, RepositoryAccess};
use blixard_core::ports::files::{FilesQuery, FilesSink, FilesSource, VolumeFiles};
use blixard_core::ports::sandbox::{Access, Input};

use super::backup::qcow2::{BLOCK, Layer, ReadAt, SECTION, SECTION_BYTES, length_before};
use super::{DiskCopies, file};
use crate::disk::blocking;
use crate::ext4::program::serve;
use crate::program::Program;
use crate::restic::mount::Connection;
use crate::tree::{Directory, Tree};

const READER: Program = Program { name: "the reader of the file system", package: "blixard" };
/// Finding a section's blocks reads a table of each delta.
const SECTIONS_CACHED: usize = 256;

/// The layer and the offset of each block of a section that is not zeros.
type Sources = Vec<Option<(usize, u64)>>;

/// A chain as one disk.
struct Stack<F> {
    layers: RefCell<Vec<Layer<F>>>,
    sections: RefCell<BTreeMap<u64, Sources>>,
}

fn sources_of(layers: &mut [Layer<impl ReadAt>], section: u64) -> io::Result<Sources> {
    let mut sources = Sources::new();
    for (index, layer) in layers.iter_mut().enumerate() {
        sources.resize(length_before(layer.size, section * SECTION_BYTES, SECTION).div_ceil(BLOCK), None);
        for run in layer.runs(section)? {
            let blocks = sources.iter_mut().skip(run.range.start / BLOCK);
            for (skipped, source) in (0..run.range.len() as u64).step_by(BLOCK).zip(blocks) {
                *source = run.source.map(|at| (index, at + skipped));
            }
        }
    }
    Ok(sources)
}

impl<F: ReadAt> ReadAt for Stack<F> {
    fn fill(&self, mut bytes: &mut [u8], mut offset: u64) -> io::Result<()> {
        let (mut layers, mut sections) = (self.layers.borrow_mut(), self.sections.borrow_mut());
        while !bytes.is_empty() {
            let (section, within) =
                (offset / SECTION_BYTES, length_before(offset % SECTION_BYTES, 0, SECTION));
            let sources = sections.remove(&section).map_or_else(|| sources_of(&mut layers, section), Ok)?;
            let beyond = || io::Error::other("its file system is larger than the volume");
            let first = *sources.get(within / BLOCK).ok_or_else(beyond)?;
            let following = sources.iter().skip(within / BLOCK).zip((0..).step_by(BLOCK));
            let adjacent = following
                .take_while(|(source, skipped)| **source == first.map(|(layer, at)| (layer, at + skipped)))
                .count();
            let part =
                bytes.split_off_mut(..bytes.len().min(adjacent * BLOCK - within % BLOCK)).unwrap_or_default();
            match first.and_then(|(layer, at)| Some((layers.get(layer)?, at))) {
                Some((layer, at)) => layer.file.fill(part, at + (within % BLOCK) as u64)?,
                None => part.fill(0),
            }
            offset += part.len() as u64;
            if sections.len() >= SECTIONS_CACHED {
                sections.clear();
            }
            sections.insert(section, sources);
        }
        Ok(())
    }
}

fn unreadable(query: &FilesQuery) -> impl Fn(io::Error) -> CopyError + use<> {
    let volume = query.volume.clone();
    move |cause| CopyError::Files { volume: volume.clone(), reason: cause.to_string() }
}

/// Gives each reader of a snapshot a mount of its own.
static READERS: AtomicU64 = AtomicU64::new(0);

fn send<T: Tree>(tree: &T, root: T::Node, query: &FilesQuery, mut sink: FilesSink) -> io::Result<()> {
    tree.send(root, &query.path, query.extracts, &mut |part| {
        if sink(part) { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    })
}

impl DiskCopies {
    async fn read_share(
        &self,
        query: FilesQuery,
        repository: Option<RepositoryAccess>,
        sink: FilesSink,
    ) -> Result<(), CopyError> {
        let failed = unreadable(&query);
        match query.source.clone() {
            FilesSource::Snapshot(vm, key) => {
                let user = READERS.fetch_add(1, Ordering::Relaxed).to_string();
                let opened = self.open_share(&self.snapshot_dir(&vm, &key), &query.volume, &user).await?;
                let root = opened.path.clone();
                let sent = blocking(move || send(&Directory, root, &query, sink).map_err(failed)).await;
                self.close(opened).await;
                sent
            }
            FilesSource::Backup(id) => {
                let repository = repository.ok_or_else(|| failed(io::ErrorKind::NotFound.into()))?;
                let (connection, other) = Connection::new().map_err(&failed)?;
                let name = super::shares::files_in("".as_ref(), &query.volume).display().to_string();
                let sent = blocking(move || {
                    let root =
                        connection.greet().and_then(|()| connection.node(&id, &name)).map_err(&failed)?;
                    send(&connection, root, &query, sink).map_err(failed)
                });
                let (sent, mounted) = tokio::join!(sent, self.restic.mount(&repository, other));
                sent.or_else(|error| mounted.and(Err(error)))
            }
        }
    }

    async fn serve_image(
        &self,
        query: &FilesQuery,
        repository: Option<RepositoryAccess>,
        socket: UnixStream,
        sink: FilesSink,
    ) -> Result<(), CopyError> {
        let failed = unreadable(query);
        let id = match &query.source {
            FilesSource::Backup(id) => id.clone(),
            FilesSource::Snapshot(vm, key) => {
                self.settle_snapshot(vm, key, &super::unreported()).await?;
                let image = file::open(&self.snapshot_dir(vm, key), &query.volume)?;
                return blocking(move || serve(socket, &image, sink).map_err(failed)).await;
            }
        };
        let missing = || failed(io::ErrorKind::NotFound.into());
        let repository = repository.ok_or_else(missing)?;
        let chain =
            self.manifest_of(&repository, &id).await?.volumes.remove(&query.volume).ok_or_else(missing)?;
        let (connection, other) = Connection::new().map_err(&failed)?;
        let served = blocking(move || {
            connection.greet().map_err(&failed)?;
            let layers = chain.files.iter().map(|part| part.layer(connection.open(&id, &part.name)?));
            let layers = RefCell::new(layers.collect::<io::Result<_>>().map_err(&failed)?);
            serve(socket, &Stack { layers, sections: RefCell::default() }, sink).map_err(failed)
        });
        let (served, mounted) = tokio::join!(served, self.restic.mount(&repository, other));
        served.or_else(|error| mounted.and(Err(error)))
    }
}

#[async_trait]
impl VolumeFiles for DiskCopies {
    async fn read_files(
        &self,
        query: FilesQuery,
        repository: Option<RepositoryAccess>,
        sink: FilesSink,
    ) -> Result<(), CopyError> {
        if query.is_share {
            return self.read_share(query, repository, sink).await;
        }
        let (server_end, other) = UnixStream::pair().map_err(unreadable(&query))?;
        // Not an argument, which every user of the host could read.
        let path = [("BLIXARD_PATH_FILE", query.path.clone().into())];
        let argv =
            [self.restic.daemon(), "read-files"].into_iter().chain(query.extracts.then_some("--extract"));
        let access = Access { input: Some(Input(Arc::new(other.into()))), ..Access::default() };
        let (command, mut reason) =
            (self.programs.command("files", argv.map(str::to_owned).collect(), access), String::new());
        let reader = self.programs.run(READER, command, &path, |line| {
            line.trim_start_matches("blixardd: error: ").clone_into(&mut reason);
        });
        let (served, ended) = tokio::join!(self.serve_image(&query, repository, server_end, sink), reader);
        match served.and(ended)? {
            (0, _) => Ok(()),
            _ => Err(CopyError::Files { volume: query.volume, reason }),
        }
    }
}
