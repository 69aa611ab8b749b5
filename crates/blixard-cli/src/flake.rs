//! Parses flake references, and calls Nix to lock a flake and read its sources.
//!
//! The flake's outputs are evaluated by the builder, not here.

mod deadline;
mod destination;
mod error;
mod find;
mod input;
mod lock;
mod missing_file;
mod nix;
mod plain_directory;
mod reference;
mod source;
mod tree;

pub(crate) use destination::check_outside_flakes;
pub(crate) use find::find;
pub(crate) use input::Input;
pub(crate) use missing_file::missing_file_hint;
pub(crate) use nix::{LockOptions, LockedFlake, Nix};
pub(crate) use reference::{FlakeReference, Selection};
pub(crate) use tree::{is_source_of, local_tree, position_text};
