//! The errors, each with its fix, and the messages on standard error.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

pub(crate) type Result<T = ()> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0} is not set")]
    NotFromApp(&'static str),
    #[error("the current directory does not have the flake that Nix has evaluated")]
    NotInFlakeDirectory,
    #[error("this login has no systemd user session: {0}")]
    NoSession(String),
    #[error("cannot create a user namespace: {0}")]
    NoNamespaces(String),
    #[error("cannot use subordinate user and group IDs: {0}")]
    NoSubordinateIds(String),
    #[error("/sys/fs/cgroup is not a cgroup v2 file system")]
    NoCgroupV2,
    #[error("cannot open /dev/net/tun: {0}")]
    NoTun(io::Error),
    #[error("the private node of this flake is running")]
    Running,
    #[error("the private node of this flake is not running")]
    NotRunning,
    #[error("there is no such private node")]
    NoSuchNode,
    #[error("this would delete {}, with the volumes and secrets of the VMs of {flake}; nothing was changed", state.display())]
    Unconfirmed { state: PathBuf, flake: String },
    #[error(
        "the flake's policy names production's backups, certificates and repositories, so the private node has none"
    )]
    Policy,
    #[error("the private node {what}:\n{log}")]
    Node { what: &'static str, log: String },
    #[error("cannot connect the private node to the network: {0}")]
    Network(String),
    #[error("no port from {0} upwards is free on 127.0.0.1")]
    NoFreePort(u16),
    #[error(
        "the guest would get your whole home directory, with your keys and the start-up files of your shell"
    )]
    SharesHome,
    #[error("VM {0} did not start")]
    Guest(String),
    #[error("cannot {action} {}: {cause}", path.display())]
    File { action: &'static str, path: PathBuf, cause: io::Error },
    #[error("`{program}` failed: {reason}")]
    Program { program: String, reason: String },
}

impl Error {
    pub(crate) fn file(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |cause| Self::File { action, path, cause }
    }

    const fn hint(&self) -> Option<&'static str> {
        Some(match self {
            Self::NotFromApp(_) => {
                "use `nix run .#dev` in a flake that has `apps = blixard.lib.deployApps self;`"
            }
            Self::NotInFlakeDirectory => {
                "change to the flake's directory, and use `nix run .#dev` there; if you have just saved a file, run the command again"
            }
            Self::NoSession(_) => {
                "log in as this user directly or over SSH, not with su or sudo; Debian also needs `sudo apt install dbus-user-session`"
            }
            Self::NoNamespaces(_) => {
                "on Ubuntu, run `sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0`; on NixOS, set `security.allowUserNamespaces = true`; elsewhere, run `sudo sysctl user.max_user_namespaces=16384`"
            }
            Self::NoSubordinateIds(_) => {
                "install newuidmap (`sudo apt install uidmap`), and run `sudo usermod --add-subuids 2000000-2065535 --add-subgids 2000000-2065535 $USER`; on NixOS, set `users.users.NAME.autoSubUidGidRange = true`"
            }
            Self::NoCgroupV2 => "boot with the kernel parameter `systemd.unified_cgroup_hierarchy=1`",
            Self::NoTun(_) => "run `sudo modprobe tun`, and `sudo chmod 666 /dev/net/tun`",
            Self::Running => "stop the other `nix run .#dev` with Ctrl-C",
            Self::NotRunning => "start `nix run .#dev` in another terminal",
            Self::NoSuchNode => "`nix run .#dev -- --list` shows the nodes, and `--reset NODE` deletes one",
            Self::Unconfirmed { .. } => "run again with `--confirm`",
            Self::SharesHome => "change to a project's directory, or to an empty one",
            Self::Policy => "run `blixard cluster apply` for a real cluster",
            Self::Node { .. } => {
                "the node needs Linux 5.12 or newer; if the log shows that its state is damaged, `nix run .#dev -- --reset --confirm` deletes that, with all volumes"
            }
            Self::Guest(_) => {
                "its node has ended, so the hints above do not apply; `nix run .#dev -- --only VM` keeps a guest for inspection"
            }
            Self::Network(_) | Self::NoFreePort(_) | Self::File { .. } | Self::Program { .. } => return None,
        })
    }

    pub(crate) fn report(&self) -> String {
        let hint = self.hint().map(|hint| format!("\nhint: {hint}"));
        format!("error: {self}{}", hint.unwrap_or_default())
    }
}

/// A closed terminal must not keep the node from stopping, so a failed write is ignored.
pub(crate) fn print_status(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}
