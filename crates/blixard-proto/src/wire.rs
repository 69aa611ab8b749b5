//! The released conversions of requests, and of the messages between nodes.

use blixard_core::cluster::directory::Directory;
use blixard_core::fencing::grant::{Grant, Heartbeat};
use blixard_core::model::NodeReport;
use blixard_core::network::map::MapChange;
use blixard_core::ports::copies::RepositoryAccess;
use blixard_core::ports::nix::LockedSource;
use blixard_core::ports::sources::ContentSource;
use blixard_types::{ClosureRef, Manifest, Sha256Hash};

use crate::transcode::transcode;
use crate::{ConvertError, Hello, HostReport, v1};

/// Decodes the reference that identifies a Nix closure from protobuf.
pub fn closure_from(closure: Option<v1::ClosureRef>) -> Result<ClosureRef, ConvertError> {
    blixard_convert::closure_from(closure.map(transcode))
}

/// Builds the request for the list of a closure's store paths.
#[must_use]
pub fn manifest_request(closure: &ClosureRef) -> v1::ManifestRequest {
    transcode(blixard_convert::manifest_request(closure))
}

/// Builds the request that opens a stream for downloading a closure's store paths as Nix archives (NARs).
#[must_use]
pub fn fetch_closure(closure: &ClosureRef) -> v1::FetchRequest {
    transcode(blixard_convert::fetch_closure(closure))
}

/// Splits the list of a closure's store paths into gRPC messages.
#[must_use]
pub fn manifest_parts(manifest: &Manifest) -> Vec<v1::ManifestPart> {
    blixard_convert::manifest_parts(manifest).into_iter().map(transcode).collect()
}

/// Encodes a repository and its secrets for a host.
pub fn encode_repository(access: RepositoryAccess) -> Result<v1::OpenRepository, ConvertError> {
    blixard_convert::encode_repository(access).map(transcode)
}

/// Decodes a repository and its secrets.
pub fn decode_repository(open: Option<v1::OpenRepository>) -> Result<RepositoryAccess, ConvertError> {
    blixard_convert::decode_repository(open.map(transcode))
}

/// Decodes the flake source that a client has locked.
pub fn locked_source(source: &v1::FlakeSource) -> Result<LockedSource, ConvertError> {
    blixard_convert::locked_source(&transcode(source.clone()))
}

/// Decodes a source that a client offers to upload.
/// Fails if a field is malformed, or if the store path does not match the NAR hash.
pub fn offered_source(source: &v1::OfferedSource) -> Result<ContentSource, ConvertError> {
    blixard_convert::offered_source(&transcode(source.clone()))
}

/// Encodes the node directory. Also returns its hash, which changes whenever the list does.
#[must_use]
pub fn directory_to(directory: &Directory) -> (v1::NodeDirectory, Sha256Hash) {
    let (message, digest) = blixard_convert::directory_to(directory);
    (transcode(message), digest)
}

/// Decodes the node directory from protobuf.
pub fn directory_from(message: v1::NodeDirectory) -> Result<Directory, ConvertError> {
    blixard_convert::directory_from(transcode(message))
}

/// Converts the first message of a host's stream to protobuf.
#[must_use]
pub fn encode_hello(hello: &Hello) -> v1::Hello {
    transcode(blixard_convert::encode_hello(hello))
}

/// Decodes the first message of a host's stream, which identifies the host.
pub fn decode_hello(hello: v1::Hello) -> Result<Hello, ConvertError> {
    blixard_convert::decode_hello(transcode(hello))
}

/// Encodes a host's heartbeat. The sender is omitted, because the first message of the stream identifies it.
#[must_use]
pub fn encode_heartbeat(heartbeat: &Heartbeat) -> v1::Heartbeat {
    transcode(blixard_convert::encode_heartbeat(heartbeat))
}

/// Decodes a heartbeat from the host that sent `hello`.
pub fn decode_heartbeat(hello: &Hello, heartbeat: v1::Heartbeat) -> Result<Heartbeat, ConvertError> {
    blixard_convert::decode_heartbeat(hello, transcode(heartbeat))
}

/// Encodes a grant, the leader's reply to a host's heartbeat.
/// Fails if a spec cannot be serialized as JSON, which cannot happen for a parsed spec.
pub fn encode_grant(grant: &Grant) -> Result<v1::Grant, ConvertError> {
    blixard_convert::encode_grant(grant).map(transcode)
}

/// Decodes a grant, the leader's reply to a host's heartbeat.
pub fn decode_grant(grant: v1::Grant) -> Result<Grant, ConvertError> {
    blixard_convert::decode_grant(transcode(grant))
}

/// Converts a host's status report about a VM to protobuf.
#[must_use]
pub fn encode_host_report(report: &HostReport) -> v1::Report {
    transcode(blixard_convert::encode_host_report(report))
}

/// Decodes a host's status report about a VM.
pub fn decode_host_report(report: v1::Report) -> Result<HostReport, ConvertError> {
    blixard_convert::decode_host_report(transcode(report))
}

/// Encodes a change of the network map.
#[must_use]
pub fn encode_map_change(change: &MapChange) -> v1::NetworkMapChange {
    transcode(blixard_convert::encode_map_change(change))
}

/// Decodes a change of the network map.
pub fn decode_map_change(message: v1::NetworkMapChange) -> Result<MapChange, ConvertError> {
    blixard_convert::decode_map_change(transcode(message))
}

/// Encodes a node's addresses and port conflicts.
#[must_use]
pub fn encode_network_report(report: &NodeReport) -> v1::NetworkReport {
    transcode(blixard_convert::encode_network_report(report))
}

/// Decodes a node's addresses and port conflicts.
pub fn decode_network_report(message: v1::NetworkReport) -> Result<NodeReport, ConvertError> {
    blixard_convert::decode_network_report(transcode(message))
}

/// Reassembles a closure's manifest from its gRPC messages. The expected closure limits how much is buffered.
#[derive(Debug)]
pub struct ManifestReader<'a>(blixard_convert::ManifestReader<'a>);

impl<'a> ManifestReader<'a> {
    /// Creates a reader for the manifest of `closure`.
    #[must_use]
    pub fn new(closure: &'a ClosureRef) -> Self {
        Self(blixard_convert::ManifestReader::new(closure))
    }

    /// Adds the next message. Fails if a record is too large, or if there are too many records or references.
    pub fn push(&mut self, part: v1::ManifestPart) -> Result<(), ConvertError> {
        self.0.push(transcode(part))
    }

    /// Validates the records, and returns the manifest.
    pub fn finish(self) -> Result<Manifest, ConvertError> {
        self.0.finish()
    }
}
