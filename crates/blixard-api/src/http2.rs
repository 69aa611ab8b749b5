//! HTTP/2 settings that clients and listeners share.

/// The flow control window of a connection that carries guest sessions or logs for a trusted peer.
///
/// The HTTP/2 layer counts an unread small frame as 256 bytes, and closes the connection when those exceed half of this
/// window. A stalled reader must first fill its stream's window, of at most 4 MiB, which pauses the sender. The smallest
/// message with data has 8 bytes, so this window is 2 × 256 ÷ 8 times as large.
pub const SESSION_WINDOW_BYTES: u32 = 256 << 20;
