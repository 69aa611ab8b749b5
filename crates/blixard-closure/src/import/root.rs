//! The importer: the privileged process that adds paths to the Nix store.
//!
//! ```text
//! records ─▶ digest ─▶ temporary roots ─▶ missing paths ─▶ locks ─▶ leftovers
//!   ─▶ trees, each renamed into place once its hash matches ─▶ sync ─▶ one registration ─▶ roots held until EOF
//! ```
//! The importer verifies everything that it adds. It knows nothing about the network or peers. It is single-threaded
//! and exits when its input closes.
//!
//! Nix dictates the order: a temporary root only protects paths that are queried after it was added. An unfinished tree
//! has the hash part of its path in its name, so that garbage collection does not remove it.

mod leftover;
mod locks;
mod place;
mod registry;
mod temp_roots;

use std::collections::BTreeMap;
use std::io::{BufReader, Read, Write};
use std::path::PathBuf;

use blixard_model::{ClosureRef, Manifest, PathRecord, Sha256Hash, StorePath};
use rustix::fs::Mode;
use rustix::mount::MountPropagationFlags;
use rustix::thread::UnshareFlags;

use super::{Answer, ImporterOrder, frame, record};
use locks::Locks;
use place::{Landing, PlaceError, Places};
use temp_roots::TempRoots;

/// Size of the pipe's read buffer, in bytes.
const READ_AT_ONCE: usize = 1 << 20;
/// Maximum number of paths in a closure.
const PATHS_MAX: usize = 1 << 20;

/// Paths of the Nix programs that the importer runs.
#[derive(Debug, Clone)]
pub struct ImporterOptions {
    pub nix_store: PathBuf,
    pub nix_daemon: PathBuf,
}

/// A closure import failed. No store path was registered.
#[derive(Debug, thiserror::Error)]
pub enum ImporterError {
    #[error("the closure importer lost contact with the daemon")]
    Pipe(#[source] std::io::Error),
    #[error("the closure importer received an invalid message from the daemon: {0}")]
    Protocol(String),
    #[error("the list of store paths does not match the requested closure: {0}")]
    Records(String),
    #[error("the closure importer cannot {step}")]
    Store {
        /// The operation that failed, as a verb phrase.
        step: &'static str,
        #[source]
        cause: std::io::Error,
    },
}

impl ImporterError {
    fn store(step: &'static str) -> impl FnOnce(std::io::Error) -> Self {
        move |cause| Self::Store { step, cause }
    }
}

/// Imports one closure. Reads frames from `input` and writes one answer per line to `output`, until `input` closes.
/// The reason for a failure is also written to `output`.
pub fn run(options: &ImporterOptions, input: impl Read, mut output: impl Write) -> Result<(), ImporterError> {
    let mut input = BufReader::with_capacity(READ_AT_ONCE, input);
    let result = import(options, &mut input, &mut output);
    if let Err(error) = &result {
        let _ = answer(&mut output, &Answer::Failed { reason: blixard_model::chain(error) });
    }
    result
}

fn import(
    options: &ImporterOptions,
    input: &mut impl Read,
    output: &mut impl Write,
) -> Result<(), ImporterError> {
    let Some(manifest) = read_manifest(input)? else { return Ok(()) };
    let paths: Vec<&StorePath> = manifest.records().iter().map(|record| &record.path).collect();
    // On a host that has never used Nix, starting nix-daemon for temporary GC roots also creates the store.
    let mut roots =
        TempRoots::open(&options.nix_daemon).map_err(ImporterError::store("connect to nix-daemon"))?;
    let store = place::open_store().map_err(ImporterError::store("make the store writable"))?;
    roots.add(&paths).map_err(ImporterError::store("add temporary GC roots"))?;
    let step = "query the store for valid paths";
    let missing = registry::missing(&options.nix_store, &paths).map_err(ImporterError::store(step))?;
    let mut locks = Locks::take(&missing).map_err(ImporterError::store("lock the paths"))?;
    // Check again: the process that held a store path's lock may have created that path in the meantime.
    let missing = registry::missing(&options.nix_store, &missing).map_err(ImporterError::store(step))?;
    let indexed = |path: &&StorePath| {
        let index = paths.binary_search(path).ok()?;
        Some((u32::try_from(index).ok()?, manifest.records().get(index)?))
    };
    let missing: BTreeMap<u32, &PathRecord> = missing.iter().filter_map(indexed).collect();
    let mut places = Places::new(&store, missing);
    places.take_leftovers().map_err(ImporterError::store("check the leftovers of an earlier import"))?;
    let space = place::space(&store).map_err(ImporterError::store("query the store's free space"))?;
    answer(output, &Answer::Missing { store: space, paths: places.missing().collect() })?;
    let received = receive(input, output, &mut places, options, &mut locks);
    // The next import reuses complete trees, for example after a full disk. Partial trees only waste space.
    places.clean_up();
    drop(locks);
    received?;
    // The daemon closes the pipe only after it has created a permanent GC root, so the temporary roots can be released
    // now.
    drop(roots);
    Ok(())
}

/// Receives store paths from the daemon and registers them with Nix, until the pipe closes.
fn receive(
    input: &mut impl Read,
    output: &mut impl Write,
    places: &mut Places<'_>,
    options: &ImporterOptions,
    locks: &mut Locks,
) -> Result<(), ImporterError> {
    let mut buffer = Vec::new();
    while let Some((stream_id, order)) = frame::read(input, &mut buffer).map_err(ImporterError::Pipe)? {
        let landing = match order {
            ImporterOrder::Begin(path) => places.begin(stream_id, path),
            ImporterOrder::Piece(piece) => places.unpack(stream_id, |unpacker| unpacker.take(piece)),
            ImporterOrder::Copy(extent) => places.unpack(stream_id, |unpacker| unpacker.copy(extent)),
            ImporterOrder::End => places.end(stream_id),
            ImporterOrder::Abort => places.abort(stream_id),
            ImporterOrder::Register => {
                register(places, options)?;
                *locks = Locks::default();
                answer(output, &Answer::Registered)?;
                continue;
            }
            ImporterOrder::Closure(_) | ImporterOrder::Record(_) | ImporterOrder::Check => {
                Err(PlaceError::Order("more than one closure"))
            }
        };
        match landing {
            Ok(Landing::InProgress) => {}
            Ok(Landing::Landed(path)) => answer(output, &Answer::Landed { stream_id, path })?,
            Ok(Landing::Refused(path, reason)) => {
                answer(output, &Answer::Refused { stream_id, path, reason })?;
            }
            Err(PlaceError::Order(what)) => return Err(ImporterError::Protocol(what.to_owned())),
            Err(PlaceError::Write(cause)) => return Err(ImporterError::store("write to the store")(cause)),
        }
    }
    Ok(())
}

/// Registers all paths atomically, so that no valid path has missing references.
fn register(places: &Places<'_>, options: &ImporterOptions) -> Result<(), ImporterError> {
    if places.missing().next().is_some() {
        return Err(ImporterError::Protocol("registration requested while paths are missing".to_owned()));
    }
    let records = places.landed();
    // Nix's database is durable immediately. Without this sync, a power cut could leave valid but empty paths.
    if !records.is_empty() {
        places.sync().map_err(ImporterError::store("sync the paths to disk"))?;
    }
    registry::load(&options.nix_store, &records).map_err(ImporterError::store("register the paths"))
}

/// Reads and verifies the manifest. Returns `None` if the daemon closed the pipe before sending all of it.
fn read_manifest(input: &mut impl Read) -> Result<Option<Manifest>, ImporterError> {
    let protocol = |what: &str| ImporterError::Protocol(what.to_owned());
    let (mut closure, mut records, mut buffer) = (None, Vec::new(), Vec::new());
    loop {
        let Some((_, order)) = frame::read(input, &mut buffer).map_err(ImporterError::Pipe)? else {
            return Ok(None);
        };
        match order {
            ImporterOrder::Closure(text) if closure.is_none() => {
                closure = Some(read_closure(text).ok_or_else(|| protocol("malformed closure reference"))?);
            }
            ImporterOrder::Record(text) if records.len() < PATHS_MAX => {
                let text = std::str::from_utf8(text).map_err(|_| protocol("a path record is not UTF-8"))?;
                records.push(record::from_line(text).ok_or_else(|| protocol("malformed path record"))?);
            }
            ImporterOrder::Check => break,
            _ => return Err(protocol("expected a path record")),
        }
    }
    let (root, digest) = closure.ok_or_else(|| protocol("path records without a closure reference"))?;
    let manifest = Manifest::new(root, records).map_err(|error| ImporterError::Records(error.to_string()))?;
    if manifest.digest() != digest {
        return Err(ImporterError::Records("digest mismatch".to_owned()));
    }
    Ok(Some(manifest))
}

fn read_closure(text: &[u8]) -> Option<(StorePath, Sha256Hash)> {
    let (root, digest) = std::str::from_utf8(text).ok()?.split_once(' ')?;
    Some((record::path(root)?, digest.parse().ok()?))
}

/// Encodes a closure reference as the first message to the importer process.
pub(crate) fn closure_line(closure: &ClosureRef) -> String {
    format!("{} {}", closure.root.basename(), closure.closure_digest)
}

fn answer(output: &mut impl Write, answer: &Answer) -> Result<(), ImporterError> {
    writeln!(output, "{answer}").and_then(|()| output.flush()).map_err(ImporterError::Pipe)
}

/// Moves the process into new network and mount namespaces. The process must be single-threaded.
pub fn isolate() -> std::io::Result<()> {
    rustix::process::umask(Mode::empty());
    #[expect(deprecated, reason = "only unsafe with FILES, which is not passed")]
    rustix::thread::unshare(UnshareFlags::NEWNS | UnshareFlags::NEWNET)?;
    // Stop this process's mounts from propagating to other mount namespaces.
    Ok(rustix::mount::mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?)
}
