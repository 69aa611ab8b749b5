//! Set-up that the unit tests share.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use blixard_core::ports::nix::LockedSource;
use blixard_core::ports::sandbox::{Access, Limits, Network};
use blixard_fakes::sandbox::ChildProcesses;

use crate::command::SandboxProfile;
use crate::internal_json::Interpreter;

/// Installs a shell script as the program `name`.
pub(crate) fn install(dir: &Path, name: &str, script: &str) -> PathBuf {
    let program = dir.join(name);
    fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
    fs::set_permissions(&program, Permissions::from_mode(0o755)).unwrap();
    program
}

/// Runs programs as child processes.
pub(crate) fn profile() -> SandboxProfile {
    let limits = Limits {
        time_ms: 60_000,
        memory_max: 1 << 30,
        tasks_max: 64,
        stdout_max: 1 << 20,
        stderr_max: 1 << 20,
    };
    let sandbox = Arc::new(ChildProcesses);
    SandboxProfile {
        sandbox,
        purpose: "evaluate",
        network: Network::None,
        conf: None,
        limits,
        access: Access::default(),
    }
}

/// The source of the flake in the recorded logs.
pub(crate) fn locked_source() -> LockedSource {
    LockedSource {
        path: "/nix/store/i1fpjhpl9ahxlxzrzb1g6b9bmqgdxr8p-source".parse().unwrap(),
        nar_hash: "sha256-JcVylkfjfT3hOFFcHEV27GpDYe3yqaH57CxXhDw9FXo=".parse().unwrap(),
        rev: None,
        rev_count: None,
        last_modified: None,
        subdir: String::new(),
        lock: None,
        git: None,
    }
}

pub(crate) fn nix_log(lines: &str) -> Interpreter {
    let mut nix_log = Interpreter::default();
    for line in lines.lines() {
        nix_log.line(line.as_bytes());
    }
    nix_log
}

/// The line with which Nix logs an error.
pub(crate) fn error_line(text: &str) -> String {
    format!("@nix {}", serde_json::json!({ "action": "msg", "level": 0, "msg": text, "raw_msg": text }))
}
