//! Runs `ip` commands.

use std::fmt;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::Stdio;

use blixard_core::ports::networks::{NetworkError, Tap};
use blixard_types::spec::OwnNumber;
use blixard_types::{STORE_DIR, VmId};

use crate::tap::UNMARKED;
use crate::tap::link::{self, Link};

#[derive(Debug, Clone)]
pub(crate) struct Ip {
    program: PathBuf,
}

impl Ip {
    pub(crate) fn new(program: PathBuf) -> Self {
        Self { program }
    }

    /// Lists the host's network interfaces. Returns an empty list if `ip` is not installed, because VMs without
    /// interfaces do not need it.
    pub(crate) async fn links(&self) -> Result<Vec<Link>, NetworkError> {
        match self.run(&["-json", "-details", "link", "show"]).await {
            Ok(listed) => link::parse(&listed),
            Err(Failure::NoProgram(_)) => Ok(Vec::new()),
            Err(failure) => Err(NetworkError::List { reason: failure.to_string() }),
        }
    }

    /// Creates a tap network interface for a VM. The caller has checked its name and bridge.
    pub(crate) async fn make(&self, vm: &VmId, tap: &Tap) -> Result<(), NetworkError> {
        let refused = |action| move |failure| refusal(action, &tap.id, &failure);
        let command = add(tap);
        self.run(&command.iter().map(String::as_str).collect::<Vec<_>>()).await.map_err(refused("create"))?;
        let mark = link::mark(vm);
        self.run(&["link", "set", "dev", UNMARKED, "alias", &mark]).await.map_err(refused("mark"))?;
        self.run(&["link", "set", "dev", UNMARKED, "name", &tap.id]).await.map_err(refused("name"))?;
        let second = second_name(tap);
        self.run(&["link", "property", "add", "dev", &tap.id, "altname", &second])
            .await
            .map_err(refused("name"))?;
        let mut up = vec!["link", "set", "dev", tap.id.as_str()];
        if let Some(bridge) = &tap.bridge {
            up.extend(["master", bridge]);
        }
        up.push("up");
        self.run(&up).await.map_err(refused("start")).map(drop)
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<(), NetworkError> {
        let deleted = self.run(&["link", "delete", "dev", name]).await;
        deleted.map_err(|failure| refusal("remove", name, &failure))?;
        tracing::debug!(interface = name, "removed");
        Ok(())
    }

    /// Returns the command with which another process removes the tap interface.
    pub(crate) fn removal(&self, tap: &Tap) -> Vec<String> {
        // If `ip` is in the Nix store, it may be garbage-collected while the VM runs, so use the system's program of
        // the same name.
        let name = self.program.file_name().filter(|_| self.program.starts_with(STORE_DIR));
        let program = name.unwrap_or(self.program.as_os_str()).to_string_lossy();
        [&*program, "link", "delete", "dev", &second_name(tap)].map(str::to_owned).into()
    }

    /// Runs `ip` and returns its output.
    #[allow(clippy::disallowed_methods, reason = "this is the adapter's one wrapper around processes")]
    async fn run(&self, arguments: &[&str]) -> Result<String, Failure> {
        let mut command = tokio::process::Command::new(&self.program);
        command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
        let output = command.output().await.map_err(|cause| {
            let text = format!("cannot start {}: {cause}", self.program.display());
            if cause.kind() == ErrorKind::NotFound { Failure::NoProgram(text) } else { Failure::Other(text) }
        })?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let message = String::from_utf8_lossy(&output.stderr);
        let text = format!("`ip {}` failed ({}): {}", arguments.join(" "), output.status, message.trim());
        Err(Failure::Other(text))
    }
}

#[derive(Debug)]
enum Failure {
    /// `ip` is not installed.
    NoProgram(String),
    Other(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::NoProgram(text) | Self::Other(text)) = self;
        out.write_str(text)
    }
}

/// An alternative interface name that marks a tap as Blixard's. It is too long to be the primary name. The alias cannot
/// serve this purpose, because `ip` cannot select an interface by alias.
fn second_name(tap: &Tap) -> String {
    format!("blixard-vm-tap.{}", tap.id)
}

fn refusal(action: &'static str, id: &str, failure: &Failure) -> NetworkError {
    NetworkError::Refused { action, id: id.to_owned(), reason: failure.to_string() }
}

/// The `ip` arguments that create a tap interface as microvm.nix's `tap-up` does: with virtio-net headers, and owned by
/// the user that opens it. No group is set, because the kernel would then require both the user and the group to match.
fn add(tap: &Tap) -> Vec<String> {
    let mut add = ["tuntap", "add", "dev", UNMARKED, "mode", "tap"].map(str::to_owned).to_vec();
    if let Some(account) = &tap.account {
        // Pass a per-VM account by its numeric UID, so that `ip` need not look up the user name.
        let own = OwnNumber::of(account).map(|own| own.uid().to_string());
        add.extend(["user".to_owned(), own.unwrap_or_else(|| account.user.clone())]);
    }
    add.push("vnet_hdr".to_owned());
    if tap.multi_queue {
        add.push("multi_queue".to_owned());
    }
    add
}
