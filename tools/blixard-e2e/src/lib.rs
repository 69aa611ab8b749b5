//! End-to-end test infrastructure: test hosts, fixture flakes and scenarios.
//!
//! A test host is a container with systemd as PID 1, D-Bus, Nix and QEMU. It needs root on a Debian machine. A test
//! cluster is several hosts on one bridge. No shipped binary depends on this crate, which `cargo xtask tidy` checks.
//!
//! | module | contents |
//! |---|---|
//! | [`image`] | the root file system of a host: its recipe and its cache |
//! | [`test_cluster`] | hosts on one bridge, in namespaces that end with the test |
//! | [`host`] | operations on a host: run commands, write files, read the journal, crash it, install Blixard |
//! | [`fixture`] | flakes whose VMs need neither nixpkgs nor a network |
//! | [`runners`] | generated flakes whose VMs are shell scripts |
//! | [`tap_guest`] | a web server on the cluster network that needs no hypervisor, and a client for it |
//! | [`forge`] | a Git server and a receiver of webhooks |
//! | [`ledger`] | a guest that writes numbered records to two volumes, and the checks of its copies |
//! | [`checkouts`] | third-party repositories on a host, and a stand-in for nixpkgs |
//! | [`artifacts`] | the programs that Cargo has compiled |
//! | [`conda`] | programs from conda-forge |
//! | `harness` | systems that real NixOS generates, built with Debian's programs |
//! | [`package`] | the Debian package |
//! | [`step`] | the steps and builds of `xtask` and the benchmarks |
//! | [`scenario`] | the end-to-end scenarios and their runner |
//!
//! All calls block. A scenario reads from top to bottom, and waits by polling with a deadline.

pub mod artifacts;
mod browser;
pub mod checkouts;
pub mod conda;
mod emulated;
pub mod fixture;
pub mod forge;
mod harness;
pub mod host;
pub mod image;
pub mod ingress;
pub mod ledger;
pub mod package;
mod process;
pub mod release;
pub mod runners;
pub mod scenario;
pub mod step;
pub mod steps;
pub mod tap_guest;
pub mod test_cluster;
pub mod wait;
pub mod web_guest;
mod workspace;

pub use process::{Output, die_with_parent};
pub(crate) use process::{expect_text, expect_texts};
pub use workspace::Workspace;

/// A shell condition: the builder has ended its background checks, the last of which concerned this flake's current files.
pub fn evaluation_is_checked(flake: &str) -> String {
    format!(
        "journalctl -u blixardd -o cat | grep 'checked the cached evaluations' | tail -n 1 | grep -q waiting=0 && \
         journalctl -u blixardd -o cat | grep 'checked the cached' | \
         grep -F \"$(nix flake metadata --json {flake} 2>/dev/null | grep -o '\"path\":\"/nix/store/[^\"]*' | tail -n 1 | cut -d / -f 4)\""
    )
}
