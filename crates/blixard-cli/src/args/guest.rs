//! Arguments of the commands that use the guest agent: `vm exec`, `vm cp`, `vm forward` and `vm ssh`.

use std::ffi::OsString;
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::str::FromStr;

use blixard_types::VmId;
use clap::Args;

use super::vm::VmArg;

#[derive(Debug, Clone, Args)]
pub(crate) struct ExecArgs {
    #[command(flatten)]
    pub(crate) vm: VmArg,
    /// Run the command on a terminal in the guest. Its escape sequences then reach your terminal.
    #[arg(short, long)]
    pub(crate) tty: bool,
    /// Do not read standard input.
    #[arg(short, long)]
    pub(crate) no_stdin: bool,
    /// The program and its arguments, after `--`. No shell interprets them. Default: root's login shell.
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct CopyArgs {
    /// The file or directory to copy: a local path, or `VM:/path`.
    #[arg(value_name = "SOURCE")]
    pub(crate) source: Location,
    /// The path of the copy, or an existing directory to copy into: a local path, `VM:/path`, or `-` for standard output.
    #[arg(value_name = "TARGET")]
    pub(crate) target: Location,
}

impl CopyArgs {
    pub(crate) const fn vm(&self) -> Option<&VmId> {
        match (&self.source, &self.target) {
            (Location::Guest { vm, .. }, _) | (_, Location::Guest { vm, .. }) => Some(vm),
            _ => None,
        }
    }
}

/// One side of `vm cp`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Location {
    Local(PathBuf),
    Guest { vm: VmId, path: String },
}

impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Err("the path is empty".to_owned());
        }
        let guest = text.split_once(':').and_then(|(vm, path)| Some((vm.parse::<VmId>().ok()?, path)));
        match guest {
            Some((vm, path)) if path.starts_with('/') => Ok(Self::Guest { vm, path: path.to_owned() }),
            Some(_) => Err("a path in a guest must be absolute; start a local path with `./`".to_owned()),
            None => Ok(Self::Local(text.into())),
        }
    }
}

#[derive(Debug, Clone, Args)]
pub(crate) struct ForwardArgs {
    #[command(flatten)]
    pub(crate) vm: VmArg,
    /// The local port and the guest's port. LOCAL defaults to PORT, and 0 picks a free port.
    #[arg(value_name = "[LOCAL:]PORT")]
    pub(crate) ports: Ports,
    /// Connect standard input and output to the guest's port, instead of listening.
    #[arg(long)]
    pub(crate) stdio: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ports {
    pub(crate) local: u16,
    pub(crate) guest: NonZeroU16,
}

impl FromStr for Ports {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (local, guest) = text.split_once(':').unwrap_or((text, text));
        Ok(Self {
            guest: guest.parse().map_err(|_| "PORT must be a number from 1 to 65535")?,
            local: local.parse().map_err(|_| "LOCAL must be a number from 0 to 65535")?,
        })
    }
}

#[derive(Debug, Clone, Args)]
pub(crate) struct SshArgs {
    #[command(flatten)]
    pub(crate) vm: VmArg,
    /// Options of `ssh` and a remote command, after `--`.
    #[arg(last = true, value_name = "SSH_ARGS")]
    pub(crate) args: Vec<OsString>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_is_in_guest_only_after_vm_name() {
        let guest = Location::Guest { vm: "shop/web".parse().unwrap(), path: "/etc/a:b".to_owned() };
        assert_eq!("shop/web:/etc/a:b".parse(), Ok(guest));
        for local in ["web", "./web:/etc", "/tmp/web:/etc", "a/b/c:/d"] {
            assert_eq!(local.parse(), Ok(Location::Local(local.into())));
        }
        for invalid in ["", "web:", "web:etc"] {
            assert!(invalid.parse::<Location>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn only_local_port_may_be_zero() {
        let ports = |text: &str| text.parse::<Ports>().ok().map(|ports| (ports.local, ports.guest.get()));
        assert_eq!(ports("80"), Some((80, 80)));
        assert_eq!(ports("0:80"), Some((0, 80)));
        for invalid in ["0", "80:0", "65536", ":80", "1:2:3"] {
            assert_eq!(ports(invalid), None, "{invalid}");
        }
    }
}
