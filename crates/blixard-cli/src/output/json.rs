//! Writes JSON. Keys are stable, and absent values are `null`.
//!
//! The structs that commands print are separate from the gRPC messages, so that changing a message cannot change the
//! output. A key that was renamed is written under both names.

use std::io::Write;

use serde::Serialize;

use crate::error::Result;

pub(crate) fn write(out: &mut dyn Write, value: &impl Serialize) -> Result {
    serde_json::to_writer_pretty(&mut *out, value)?;
    Ok(writeln!(out)?)
}

/// Writes one JSON value on a single line, for commands that stream their output.
pub(crate) fn write_line(out: &mut dyn Write, value: &impl Serialize) -> Result {
    serde_json::to_writer(&mut *out, value)?;
    Ok(writeln!(out)?)
}

/// Converts an empty string, which is how protobuf encodes an absent value, to `None`.
pub(crate) fn some<T: AsRef<str>>(text: T) -> Option<T> {
    (!text.as_ref().is_empty()).then_some(text)
}
