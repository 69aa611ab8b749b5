//! Converts between the released messages and those of `blixard-api`, as a connection between them would.

use prost::Message;

/// Converts a message to its namesake in the other crate. Fields that the target lacks are dropped.
#[expect(clippy::needless_pass_by_value, reason = "the released signatures take messages by value")]
pub(crate) fn transcode<Source: Message, Target: Message + Default>(message: Source) -> Target {
    // Decoding cannot fail: `cargo xtask verify` checks that no released field changes its type.
    Target::decode(message.encode_to_vec().as_slice()).unwrap_or_default()
}

/// Converts an enum by its number. A variant that the release lacks becomes `Unspecified`.
pub(crate) fn transcode_enum<Target: TryFrom<i32> + Default>(variant: impl Into<i32>) -> Target {
    Target::try_from(variant.into()).unwrap_or_default()
}
