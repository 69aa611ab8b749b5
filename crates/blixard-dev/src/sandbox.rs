//! `run`: one command in a fresh guest, on a node of its own that is in memory.

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::process::Stdio;

use crate::error::{Error, Result};
use crate::home::Home;
use crate::node::{Deployment, Node, Site, Template};
use crate::program::{self, Interrupts};
use crate::protected::Protected;

const INTERRUPTED: u8 = 130;
/// A login shell sets the environment that the guest's configuration declares.
const IN_WORK: &str =
    r#"cd /work || exit 125; [ $# != 0 ] || set -- "$(getent passwd root | cut -d: -f7)" -l; exec "$@""#;

/// `reference` names the VM from the flake's directory.
pub(crate) async fn run(
    template: Template,
    flake: &Path,
    home: &Home,
    reference: &str,
    command: &[String],
) -> Result<u8> {
    let mut interrupts = Interrupts::catch()?;
    let work = std::env::current_dir().map_err(Error::file("find", Path::new(".")))?;
    if std::env::home_dir()
        .and_then(|home| home.canonicalize().ok())
        .is_some_and(|home| home.starts_with(&work))
    {
        return Err(Error::SharesHome);
    }
    let protected = Protected::find(&work);
    let scratch = home.scratch()?;
    let path = scratch.directory.path().to_owned();
    let site = Site {
        flake: flake.to_owned(),
        state: path.clone(),
        runtime: path,
        credentials: home.credentials.clone(),
        work: Some(work),
    };
    let mut node = Node::prepare(template, site).await?;
    let result = tokio::select! {
        result = execute(&mut node, reference, command) => result,
        () = interrupts.next() => Ok(INTERRUPTED),
    };
    node.kill().await;
    protected.disarm_new()?;
    result
}

async fn execute(node: &mut Node, reference: &str, command: &[String]) -> Result<u8> {
    let name = reference.rsplit('#').next().unwrap_or(reference);
    node.boot().await?;
    if node.deploy(&[reference.to_owned()], std::future::pending()).await? != Deployment::Succeeded {
        return Err(Error::Guest(name.to_owned()));
    }
    let vm = node.client.vms().await?.vms.pop().ok_or_else(|| Error::Guest(name.to_owned()))?;
    let mut exec = node.client.command();
    exec.args(["vm", "exec", &vm.id]);
    exec.args((io::stdin().is_terminal() && io::stdout().is_terminal()).then_some("--tty"));
    exec.args(["--", "sh", "-lc", IN_WORK, "sh"]).args(command).stdin(Stdio::inherit());
    exec.status().await.map(program::exit_code).map_err(program::failed("blixard vm exec"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fake::Machine;

    async fn run_make(machine: &Machine) -> Result<u8> {
        machine.list(&json!([{ "vm": "default/box", "ports": [], "spec": {} }]));
        let mut node = machine.node(Some(machine.path("flake"))).await;
        execute(&mut node, ".#box", &["make".to_owned(), "-k".to_owned()]).await
    }

    #[tokio::test]
    async fn exit_code_is_that_of_the_guests_command() {
        let machine = Machine::new();
        machine.program("vm-exec", "exit 3");
        assert_eq!(run_make(&machine).await.unwrap(), 3);
        assert_eq!(machine.calls("deploy"), [".#box"]);
        let exec = machine.calls("vm-exec").pop().unwrap();
        assert!(exec.starts_with("default/box ") && exec.ends_with(" sh make -k"), "{exec}");
    }

    #[tokio::test]
    async fn node_is_in_memory_and_may_write_to_the_working_directory() {
        let machine = Machine::new();
        run_make(&machine).await.unwrap();
        let boot = machine.calls("setsid").pop().unwrap();
        assert!(boot.contains(&format!("{} memory ", machine.text("state/root"))), "{boot}");
        assert!(boot.ends_with(&format!(" rw {} /mnt/work", machine.text("flake"))), "{boot}");
    }

    #[tokio::test]
    async fn git_directory_is_mounted_read_only_over_the_share() {
        let machine = Machine::new();
        std::fs::create_dir(machine.path("flake/.git")).unwrap();
        run_make(&machine).await.unwrap();
        let boot = machine.calls("setsid").pop().unwrap();
        assert!(
            boot.ends_with(&format!(" /mnt/work ro {} /mnt/work/.git", machine.text("flake/.git"))),
            "{boot}"
        );
    }

    #[tokio::test]
    async fn command_does_not_run_after_a_failed_deployment() {
        let machine = Machine::new();
        machine.program("deploy", "exit 1");
        let report = run_make(&machine).await.unwrap_err().report();
        assert!(report.starts_with("error: VM box did not start\nhint: "), "{report}");
        assert_eq!(machine.calls("vm-exec"), [""; 0]);
    }
}
