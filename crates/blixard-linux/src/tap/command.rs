//! Runs `ip` commands.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::Stdio;

use blixard_core::ports::taps::{NetworkError, Tap, add_tap_arguments, bridge_port_arguments};
use blixard_model::definition::Macvtap;
use blixard_model::{STORE_DIR, VmId};

use crate::tap::UNMARKED;
use crate::tap::link::{self, HostInterface};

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
    pub(crate) async fn links(&self) -> Result<Vec<HostInterface>, NetworkError> {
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
            up.extend(bridge_port_arguments(bridge));
        }
        if tap.macvtap.is_some() {
            give_device(tap).map_err(Failure::Other).map_err(refused("hand over"))?;
            // The host must not answer with the guest's MAC address, and the guest needs multicast for IPv6.
            up.extend(["addrgenmode", "none", "allmulticast", "on"]);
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
        let program = match self.program.file_name() {
            Some(name) if self.program.starts_with(STORE_DIR) => name.to_string_lossy(),
            _ => self.program.to_string_lossy(),
        };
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
            return Ok(String::from_utf8_lossy_owned(output.stdout));
        }
        let message = String::from_utf8_lossy(&output.stderr);
        let text = format!("`ip {}` failed ({}): {}", arguments.join(" "), output.status, message.trim());
        Err(Failure::Other(text))
    }
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    /// `ip` is not installed.
    #[error("{0}")]
    NoProgram(String),
    #[error("{0}")]
    Other(String),
}

/// An alternative interface name that marks a tap as Blixard's. It is too long to be the primary name. The alias cannot
/// serve this purpose, because `ip` cannot select an interface by alias.
fn second_name(tap: &Tap) -> String {
    format!("blixard-vm-tap.{}", tap.id)
}

fn refusal(action: &'static str, id: &str, failure: &Failure) -> NetworkError {
    NetworkError::Refused { action, id: id.to_owned(), reason: failure.to_string() }
}

/// The `ip` arguments that create a tap or a macvtap under its temporary name.
fn add(tap: &Tap) -> Vec<String> {
    let Some((Macvtap { link, mode }, mac)) = &tap.macvtap else {
        return add_tap_arguments(UNMARKED, tap.account.as_ref(), tap.multi_queue);
    };
    let device = ["link", "add", "link", link, "name", UNMARKED, "address", mac];
    device.into_iter().chain(["type", "macvtap", "mode", mode.name()]).map(str::to_owned).collect()
}

/// Gives the VM's account the macvtap's device file, which the runner opens.
fn give_device(tap: &Tap) -> Result<(), String> {
    let Some(account) = &tap.account else { return Ok(()) };
    let (user, group) = crate::account::numbers(account).map_err(|error| error.to_string())?;
    let index = format!("/sys/class/net/{}/ifindex", tap.id);
    let index = std::fs::read_to_string(&index).map_err(|cause| format!("{index}: {cause}"))?;
    let device = format!("/dev/tap{}", index.trim());
    std::os::unix::fs::chown(&device, Some(user), Some(group)).map_err(|cause| format!("{device}: {cause}"))
}
