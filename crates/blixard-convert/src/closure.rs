//! Encodes the manifest (list of store paths) of a Nix closure as a sequence of gRPC messages. A path's references are
//! encoded as indexes into the sorted paths.

use std::collections::BTreeSet;

use blixard_model::{ClosureRef, Manifest, PathRecord, Sha256Hash, StorePath};

use super::{ConvertError, closure_to, hash, hash_bytes};
use crate::v1;

/// Store path records per gRPC message of a closure manifest, chosen to stay far below the message size limit.
const RECORDS_PER_PART: usize = 1000;
/// Limit on the total number of references between the store paths of a closure manifest. They take 64 MiB in memory.
const REFERENCES_MAX: usize = 4 << 20;
/// The longest possible file name, in bytes.
const BASENAME_MAX: usize = 255;
const STORE: &str = "/nix/store/";

/// Builds the request for the list of a closure's store paths.
pub fn manifest_request(closure: &ClosureRef) -> v1::ManifestRequest {
    v1::ManifestRequest { closure: Some(closure_to(closure)) }
}

/// Builds the request that opens a stream for downloading a closure's store paths as Nix archives (NARs).
pub fn fetch_closure(closure: &ClosureRef) -> v1::FetchRequest {
    let request = v1::fetch_request::Request::Closure(closure_to(closure));
    v1::FetchRequest { request: Some(request) }
}

/// Splits the list of a closure's store paths into gRPC messages.
pub fn manifest_parts(manifest: &Manifest) -> Vec<v1::ManifestPart> {
    let records = manifest.records();
    let place = |path: &StorePath| {
        let place = records.binary_search_by(|record| record.path.cmp(path)).ok();
        place.and_then(|place| u32::try_from(place).ok())
    };
    let record = |record: &PathRecord| v1::PathRecord {
        basename: record.path.basename().to_owned(),
        nar_hash: hash_bytes(record.nar_hash),
        nar_size: record.nar_size,
        references: record.references.iter().filter_map(place).collect(),
    };
    let part = |chunk: &[PathRecord]| v1::ManifestPart { records: chunk.iter().map(record).collect() };
    records.chunks(RECORDS_PER_PART).map(part).collect()
}

/// Reassembles a closure's manifest (list of store paths) from its gRPC messages. The expected closure limits how much
/// is buffered.
#[derive(Debug)]
pub struct ManifestReader<'a> {
    closure: &'a ClosureRef,
    records: Vec<v1::PathRecord>,
    references: usize,
}

impl<'a> ManifestReader<'a> {
    /// Creates a reader for the manifest of `closure`.
    pub fn new(closure: &'a ClosureRef) -> Self {
        Self { closure, records: Vec::new(), references: 0 }
    }

    /// Adds the next gRPC message of the closure manifest.
    /// Fails if a record is too large, or if there are too many records or references.
    pub fn push(&mut self, part: v1::ManifestPart) -> Result<(), ConvertError> {
        let is_small = |record: &v1::PathRecord| {
            record.basename.len() <= BASENAME_MAX && record.nar_hash.len() <= size_of::<Sha256Hash>()
        };
        if !part.records.iter().all(is_small) {
            return Err(ConvertError::of("records", "a record is too large"));
        }
        self.references += part.records.iter().map(|record| record.references.len()).sum::<usize>();
        self.records.extend(part.records);
        let expected = self.closure.path_count;
        if self.records.len() as u64 > expected || self.references > REFERENCES_MAX {
            return Err(ConvertError::of(
                "records",
                &format!("the manifest is too large for a closure with a path count of {expected}"),
            ));
        }
        Ok(())
    }

    /// Returns the complete list of the closure's store paths.
    /// Fails if the manifest is invalid or does not match the closure reference.
    pub fn finish(self) -> Result<Manifest, ConvertError> {
        let paths: Vec<StorePath> = self.records.iter().map(path).collect::<Result<_, _>>()?;
        let records = self.records.iter().zip(&paths).map(|(record, path)| convert(record, path, &paths));
        let records = records.collect::<Result<_, _>>()?;
        let manifest = Manifest::new(self.closure.root.clone(), records)
            .map_err(|error| ConvertError::of("records", &error))?;
        let found = manifest.closure_ref().map_err(|error| ConvertError::of("records", &error))?;
        if found != *self.closure {
            let problem = format!(
                "the closure digest is {}, expected {}",
                found.closure_digest, self.closure.closure_digest
            );
            return Err(ConvertError::of("records", &problem));
        }
        Ok(manifest)
    }
}

fn path(record: &v1::PathRecord) -> Result<StorePath, ConvertError> {
    super::parse("basename", &format!("{STORE}{}", record.basename))
}

fn convert(
    record: &v1::PathRecord,
    path: &StorePath,
    paths: &[StorePath],
) -> Result<PathRecord, ConvertError> {
    let reference = |place: &u32| {
        let place = usize::try_from(*place).unwrap_or(usize::MAX);
        paths.get(place).cloned().ok_or_else(|| ConvertError::of("references", "index out of range"))
    };
    let references = record.references.iter().map(reference).collect::<Result<BTreeSet<_>, _>>()?;
    let nar_hash = hash("nar_hash", &record.nar_hash)?;
    Ok(PathRecord { path: path.clone(), nar_hash, nar_size: record.nar_size, references })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store_path(name: &str) -> StorePath {
        format!("/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-{name}").parse().unwrap()
    }

    fn manifest() -> Manifest {
        let record = |name: &str, references: &[&str]| PathRecord {
            path: store_path(name),
            nar_hash: Sha256Hash::of(name.as_bytes()),
            nar_size: 7,
            references: references.iter().map(|name| store_path(name)).collect(),
        };
        let chain = (0..2500).map(|index| record(&format!("p{index:04}"), &[&format!("p{:04}", index + 1)]));
        let end = record("p2500", &["p2500"]);
        Manifest::new(store_path("p0000"), chain.chain([end]).collect()).unwrap()
    }

    fn read(closure: &ClosureRef, parts: Vec<v1::ManifestPart>) -> Result<Manifest, ConvertError> {
        let mut reader = ManifestReader::new(closure);
        parts.into_iter().try_for_each(|part| reader.push(part))?;
        reader.finish()
    }

    #[test]
    fn manifest_round_trips_through_parts() {
        let manifest = manifest();
        let closure = manifest.closure_ref().unwrap();
        assert_eq!(read(&closure, manifest_parts(&manifest)), Ok(manifest));
    }

    #[test]
    fn oversized_record_is_rejected_immediately() {
        let manifest = manifest();
        let closure = manifest.closure_ref().unwrap();
        let changes: [fn(&mut v1::PathRecord); 2] = [
            |record| record.basename = "a".repeat(BASENAME_MAX + 1),
            |record| record.nar_hash = vec![0; 33].into(),
        ];
        for change in changes {
            let mut part = manifest_parts(&manifest).remove(0);
            change(&mut part.records[0]);
            ManifestReader::new(&closure).push(part).unwrap_err();
        }
    }

    #[test]
    fn modified_manifest_is_rejected() {
        let manifest = manifest();
        let closure = manifest.closure_ref().unwrap();
        let changes: [fn(&mut Vec<v1::PathRecord>); 8] = [
            |records| records[3].nar_size += 1,
            |records| records[3].nar_hash = vec![0; 32].into(),
            |records| records[3].nar_hash = vec![0; 31].into(),
            |records| records[3].references = vec![],
            |records| records[3].references = vec![9999],
            |records| records[3].basename = "../../etc/passwd".to_owned(),
            |records| drop(records.pop()),
            |records| {
                let mut more = records[3].clone();
                more.basename.push('x');
                records.push(more);
            },
        ];
        for (at, change) in changes.into_iter().enumerate() {
            let mut parts = manifest_parts(&manifest);
            change(&mut parts[2].records);
            assert!(read(&closure, parts).is_err(), "change {at}");
        }
    }
}
