//! The flake that is deployed: how people name it, and how Nix locks it.
//!
//! Owns: references and fragments, the stable id of a flake, the calls of Nix that lock it and read its
//! sources. Refuses to
//! know: its outputs; evaluating is the builder's.

mod input;
mod lock;
mod missing_file;
mod nix;
mod reference;
mod source;
mod tree;

pub(crate) use input::Input;
pub(crate) use missing_file::missing_file_hint;
pub(crate) use nix::{LockOptions, LockedFlake, Nix};
pub(crate) use reference::{FlakeReference, Selection};
pub(crate) use tree::{local_tree, position_text};
