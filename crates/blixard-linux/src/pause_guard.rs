//! The program that resumes a paused guest if the daemon dies.

use std::collections::BTreeMap;
use std::time::Duration;

use blixard_core::ports::sandbox::{Access, Input, Limits, Network, SandboxedProgram};

/// Shorter than the time after which a guard resumes the guest.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(8);

pub(crate) fn too_long() -> std::io::Error {
    std::io::Error::other(format!("it would be paused for more than {} s", PAUSE_MAX.as_secs()))
}

/// A shell script with one argument, whose standard input is a connection to the hypervisor.
pub(crate) fn guard(script: &str, argument: &str, connection: Input) -> SandboxedProgram {
    SandboxedProgram {
        purpose: "pause",
        argv: ["/bin/sh", "-c", script, "sh", argument].map(str::to_owned).into(),
        environment: std::env::var("PATH").map(|path| ("PATH".to_owned(), path)).into_iter().collect(),
        files: BTreeMap::new(),
        groups: Vec::new(),
        network: Network::None,
        limits: Limits {
            time_ms: 60_000,
            memory_max: 64 << 20,
            tasks_max: 8,
            stdout_max: 4096,
            stderr_max: 4096,
        },
        access: Access { input: Some(connection), ..Access::default() },
    }
}
