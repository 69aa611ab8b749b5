//! Shuts a guest down gracefully without the usual helper unit, because systemd starts no units during host shutdown.
//!
//! Runs one child process per guest. The child inherits the sandbox of `blixard-drain.service`.

use std::process::Stdio;
use std::time::Duration;

use blixard_core::ports::units::{GracefulStop, ShutdownOutcome, UnitError};
use tokio::process::Command;
use tokio::time::timeout;

use crate::bus::Link;
use crate::cgroup;
use crate::directory::ids;
use crate::error::CallError;
use crate::settings::PATH;

const ACTION: &str = "request a shutdown of";

/// Runs the VM's shutdown program as a child process and waits for the hypervisor to exit.
pub(crate) async fn shutdown(link: &Link, ask: &GracefulStop) -> Result<ShutdownOutcome, UnitError> {
    let during = |error: CallError| error.during(ACTION, ask.run.as_str());
    let unit = link.unit(ask.run.as_str()).await.map_err(during)?;
    let unit = unit.filter(|unit| unit.main_pid() == Some(ask.main_pid));
    let Some(group) = unit.and_then(|unit| unit.control_group()) else { return Ok(ShutdownOutcome::Ended) };
    let group = cgroup::directory(&group);
    let owner = ask.account.as_ref().map(ids).transpose()?;
    // The shutdown program is killed on drop, when the guest has exited or the timeout has expired.
    let _child = match command(ask, owner).spawn() {
        Ok(child) => child,
        Err(error) => return Ok(ShutdownOutcome::Runs { reason: format!("{}: {error}", ask.program) }),
    };
    let limit = Duration::from_millis(ask.timeout_ms);
    Ok(match timeout(limit, cgroup::left(&group, ask.main_pid)).await {
        Ok(()) => ShutdownOutcome::Ended,
        Err(_) => ShutdownOutcome::Runs {
            reason: format!("the guest did not shut down within {} ms", ask.timeout_ms),
        },
    })
}

#[expect(clippy::disallowed_methods, reason = "the adapter's one wrapper around the shutdown program")]
fn command(ask: &GracefulStop, owner: Option<(u32, u32)>) -> Command {
    let mut command = Command::new(&ask.program);
    command.env_clear().env("PATH", PATH).envs(&ask.environment).current_dir(&ask.working_directory);
    command.stdin(Stdio::null()).kill_on_drop(true);
    if let Some((user, group)) = owner {
        command.uid(user).gid(group);
    }
    command
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ffi::OsStr;

    use blixard_types::VmId;
    use blixard_types::unit::{RunUnitName, StopUnitName};

    use super::*;

    #[test]
    fn shutdown_program_gets_same_path_as_units() {
        let vm: VmId = "web".parse().unwrap();
        let ask = GracefulStop {
            run: RunUnitName::of(&vm),
            name: StopUnitName::of(&vm),
            slice: "blixard-default.slice".to_owned(),
            account: None,
            program: "/nix/store/x/bin/microvm-shutdown".to_owned(),
            environment: BTreeMap::from([("MAINPID".to_owned(), "41".to_owned())]),
            working_directory: "/var/lib/blixard/vms/default/web".to_owned(),
            runtime_directory: "/run/blixard-vms/default/web".to_owned(),
            main_pid: 41,
            timeout_ms: 30_000,
        };
        let command = command(&ask, None);
        let mut variables: Vec<_> = command.as_std().get_envs().collect();
        variables.sort_unstable();
        let (main_pid, path) = (Some(OsStr::new("41")), Some(OsStr::new(PATH)));
        assert_eq!(variables, [(OsStr::new("MAINPID"), main_pid), (OsStr::new("PATH"), path)]);
    }
}
