//! The code that runs in a VM's units: the start of the runner, with its identity disk and console relay, and the
//! supervision of virtiofsd.
//!
//! The program `blixard-lease` offers it as the subcommands `run`, `serve` and `confine`, because running units name
//! that program. Out of scope: leases, and whether the VM may start.

mod console;
mod identity;
pub(crate) mod runner;
#[cfg(target_arch = "x86_64")]
pub(crate) mod setgid;
pub(crate) mod virtiofs;

/// Writes a line to the unit's journal, with the name of the program.
#[expect(clippy::print_stderr, reason = "standard error is the journal of the unit")]
pub(crate) fn log(message: &dyn std::fmt::Display) {
    eprintln!("blixard-lease: {message}");
}
