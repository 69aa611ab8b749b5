//! What the tests of Blixard stand on: real hosts, a fixture flake, end-to-end scenarios.
//!
//! A test host is systemd as process 1 in a container of its own, with D-Bus, Nix and QEMU, on a Debian
//! machine and as root; a world is a few of them on one bridge. Nothing here is part of a shipped
//! binary, and a check keeps it so (`cargo xtask tidy`).
//!
//! | module | owns |
//! |---|---|
//! | [`image`] | the root file system of a host: its recipe and its cache |
//! | [`test_cluster`] | hosts on one bridge, in namespaces that die with the test |
//! | [`host`] | what one can do to a host: run, write, read its journal, crash it, install Blixard |
//! | [`fixture`] | flakes whose microVMs need neither nixpkgs nor a network |
//! | [`beside`] | repositories of others on a host, and what stands in for nixpkgs |
//! | [`package`] | the Debian package |
//! | [`scenario`] | the end-to-end scenarios and their runner |
//!
//! Everything blocks: a scenario reads from top to bottom, and waits by polling with a deadline.

pub mod checkouts;
pub mod fixture;
pub mod host;
pub mod image;
pub mod package;
mod process;
pub mod release;
pub mod scenario;
pub mod test_cluster;
pub mod wait;
pub mod web_guest;
mod workspace;

pub use process::{Output, die_with_parent};
pub use workspace::Workspace;
