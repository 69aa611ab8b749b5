//! The protocol between a host and the agent in a guest. See docs/design/guest-agent.md.
//!
//! Guests keep their agent for as long as their generation is retained, so the protocol may only be extended.

pub mod archive;
pub mod handshake;
pub mod stream;
pub mod wire;
