//! `blixardd with-host-name`: runs a sandboxed program under a host name of its own, which systemd can do only from version 258.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;

use clap::Args;
use nix::sched::{CloneFlags, unshare};
use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities};

#[derive(Debug, Args)]
pub(crate) struct HostNameArguments {
    name: String,
    program: OsString,
    #[arg(last = true)]
    arguments: Vec<OsString>,
}

/// Returns only on failure.
#[expect(clippy::disallowed_methods, reason = "this starts no other process")]
pub(crate) fn exec(HostNameArguments { name, program, arguments }: &HostNameArguments) -> io::Error {
    isolate(name).err().unwrap_or_else(|| std::process::Command::new(program).args(arguments).exec())
}

fn isolate(name: &str) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWUTS)?;
    rustix::system::sethostname(name.as_bytes())?;
    // This also removes it from the ambient set, and `NoNewPrivileges` keeps the program from gaining it again.
    let kept = rustix::thread::capabilities(None)?.inheritable - CapabilitySet::SYS_ADMIN;
    Ok(set_capabilities(None, CapabilitySets { effective: kept, permitted: kept, inheritable: kept })?)
}
