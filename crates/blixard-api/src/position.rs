//! Carries the source position of a failed flake evaluation in the metadata of a gRPC status.

use tonic::Status;
use tonic::metadata::MetadataValue;

/// The gRPC metadata key of an evaluation error's source position. It ends in `-bin` because a file name may contain
/// non-ASCII text. The value is `line:column:file`.
const KEY: &str = "blixard-position-bin";

/// The position in a user's Nix source file at which a flake evaluation failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourcePosition {
    /// The file, relative to the flake's source if it is inside it.
    pub file: String,
    /// The line number in the source file, starting at 1.
    pub line: u64,
    /// The column number in the source file, starting at 1.
    pub column: u64,
}

/// Adds the source position of a flake evaluation error to a gRPC status.
pub fn with_position(mut status: Status, position: &SourcePosition) -> Status {
    let SourcePosition { file, line, column } = position;
    let text = format!("{line}:{column}:{file}");
    status.metadata_mut().insert_bin(KEY, MetadataValue::from_bytes(text.as_bytes()));
    status
}

/// Returns the source position of a flake evaluation error from a gRPC status, if it has one.
pub fn position_of(status: &Status) -> Option<SourcePosition> {
    let bytes = status.metadata().get_bin(KEY)?.to_bytes().ok()?;
    let text = std::str::from_utf8(&bytes).ok()?;
    let mut parts = text.splitn(3, ':');
    let (line, column) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    Some(SourcePosition { file: parts.next()?.to_owned(), line, column })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_round_trips_through_status() {
        let status = Status::invalid_argument("no");
        assert_eq!(position_of(&status), None);
        let position = SourcePosition { file: "a:b/ü.nix".to_owned(), line: 3, column: 7 };
        assert_eq!(position_of(&with_position(status, &position)), Some(position));
    }
}
