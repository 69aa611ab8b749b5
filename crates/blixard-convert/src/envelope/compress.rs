//! Compresses Raft log entries that would otherwise exceed the size limit.
//!
//! The VMs of a large deployment have similar specs and names, so little more than their hashes remains.

use miniz_oxide::deflate::compress_to_vec;
use miniz_oxide::inflate::{TINFLStatus, decompress_to_vec_with_limit};
use prost::Message as _;

use super::ENVELOPE_VERSION;
use crate::{ConvertError, v1};

/// Maximum size of a compressed log entry after decompression.
pub const UNCOMPRESSED_MAX_BYTES: usize = 32 << 20;

/// The default level of zlib. Level 9 saves only 1% more on a deployment.
const LEVEL: u8 = 6;

/// Wraps an encoded log entry in a compressed one. Returns `None` if it exceeds [`UNCOMPRESSED_MAX_BYTES`]. Servers can
/// read the result from state machine version 9.
pub fn compress_envelope(entry: &[u8]) -> Option<Vec<u8>> {
    (entry.len() <= UNCOMPRESSED_MAX_BYTES).then(|| wrap(entry))
}

fn wrap(entry: &[u8]) -> Vec<u8> {
    let compressed = compress_to_vec(entry, LEVEL).into();
    v1::Envelope { version: ENVELOPE_VERSION, compressed, ..v1::Envelope::default() }.encode_to_vec()
}

/// Decodes a log entry, or the entry that it wraps. Only one layer is removed.
pub(super) fn decode(bytes: &[u8]) -> Result<v1::Envelope, ConvertError> {
    let parse =
        |bytes: &[u8]| v1::Envelope::decode(bytes).map_err(|error| ConvertError::of("envelope", &error));
    let outer = parse(bytes)?;
    // The caller rejects an unknown version.
    if outer.compressed.is_empty() || outer.version != ENVELOPE_VERSION {
        return Ok(outer);
    }
    let inner = decompress_to_vec_with_limit(&outer.compressed, UNCOMPRESSED_MAX_BYTES).map_err(|error| {
        let problem = if error.status == TINFLStatus::HasMoreOutput {
            format!("more than {UNCOMPRESSED_MAX_BYTES} bytes after decompression")
        } else {
            error.to_string()
        };
        ConvertError { field: "compressed", problem }
    })?;
    parse(&inner)
}

#[cfg(test)]
mod tests {
    use blixard_core::model::command::{Command, Envelope};
    use blixard_core::time::UnixMillis;
    use blixard_model::RequestId;

    use super::*;
    use crate::{decode_envelope, encode_envelope};

    fn envelope() -> Envelope {
        let command = Command::RestartVm { vm: "shop/web".parse().unwrap() };
        Envelope { request: RequestId([1; 16]), at: UnixMillis(5), by: None, command }
    }

    fn compressed() -> Vec<u8> {
        compress_envelope(&encode_envelope(&envelope()).unwrap()).unwrap()
    }

    #[test]
    fn compressed_entry_survives_round_trip() {
        assert_eq!(decode_envelope(&compressed()), Ok(envelope()));
    }

    #[test]
    fn truncated_or_nested_entry_is_rejected() {
        let mut message = v1::Envelope::decode(compressed().as_slice()).unwrap();
        message.compressed.truncate(message.compressed.len() / 2);
        assert_eq!(decode_envelope(&message.encode_to_vec()).unwrap_err().field, "compressed");
        assert!(decode_envelope(&wrap(&compressed())).is_err());
    }

    #[test]
    fn decompressed_size_is_limited() {
        let entry = vec![0; UNCOMPRESSED_MAX_BYTES + 1];
        assert_eq!(compress_envelope(&entry), None);
        let error = decode_envelope(&wrap(&entry)).unwrap_err();
        assert_eq!(error.problem, "more than 33554432 bytes after decompression");
    }
}
