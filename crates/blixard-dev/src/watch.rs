//! The edit loop: deploys, prints the addresses, follows the logs, and begins again when a file is saved.

use std::path::Path;

use tokio::time::Instant;

use crate::client::Client;
use crate::error::{Result, print_status};
use crate::home::Home;
use crate::node::{Deployment, Node, Site, Template};
use crate::program::Interrupts;
use crate::sources::Sources;

/// After this many in a row, a deployment finishes in spite of changes. Some files change all the time.
const ABANDONED_MAX: u32 = 2;

#[derive(Clone, Copy)]
pub(crate) struct Options<'a> {
    /// The VMs to run. All if empty.
    pub(crate) only: &'a [String],
    pub(crate) starts_empty: bool,
}

pub(crate) async fn run(template: Template, flake: &Path, home: &Home, options: Options<'_>) -> Result {
    let _lock = home.claim(flake)?;
    let mut interrupts = Interrupts::catch()?;
    let Home { state, runtime, credentials } = home;
    let site = Site {
        flake: flake.to_owned(),
        state: state.clone(),
        runtime: runtime.clone(),
        credentials: credentials.clone(),
        work: None,
    };
    let mut node = Node::prepare(template, site).await?;
    print_status(&format!("starting a private node in {}", state.display()));
    let mut result = Ok(());
    tokio::select! {
        booted = node.boot() => booted?,
        () = interrupts.next() => return Ok(()),
    }
    tokio::select! {
        failed = serve(&mut node, flake, options) => result = failed,
        () = interrupts.next() => {}
    }
    print_status("shutting the VMs down; press Ctrl-C to kill them");
    tokio::select! {
        () = node.stop() => {}
        () = interrupts.next() => {}
    }
    result
}

async fn serve(node: &mut Node, flake: &Path, Options { only, starts_empty }: Options<'_>) -> Result {
    // The references are relative, because Nix reads `#` and `?` in a path as syntax.
    let mut arguments: Vec<_> = only.iter().map(|vm| format!(".#{vm}")).collect();
    if only.is_empty() {
        arguments = vec![".".to_owned(), "--prune".to_owned()];
    } else {
        node.client.keep_only(only).await?;
    }
    // The node has one flake, whose ID changes with `git init` or a `blixard.name`.
    arguments.push("--take-over".to_owned());
    // It follows the working tree, whichever commit is checked out.
    arguments.push("--allow-older".to_owned());
    arguments.extend(starts_empty.then(|| "--start-empty".to_owned()));
    let client = Client { socket: node.client.socket.clone() };
    let mut sources = Sources::read(flake).await;
    let mut abandoned = 0;
    loop {
        let begun = Instant::now();
        let abandon = async {
            if abandoned == ABANDONED_MAX {
                std::future::pending::<()>().await;
            }
            sources.changed(flake).await;
        };
        let deployment = node.deploy(&arguments, abandon).await?;
        if deployment == Deployment::Abandoned {
            abandoned += 1;
        } else {
            abandoned = 0;
            report(node, &deployment).await?;
            let logs = async {
                client.follow_logs(begun.elapsed()).await?;
                std::future::pending().await
            };
            tokio::select! {
                () = sources.changed(flake) => {}
                failed = logs => return failed,
                error = node.ended() => return Err(error),
            }
        }
        let earlier = std::mem::replace(&mut sources, Sources::read(flake).await);
        let file = sources.difference(&earlier).map_or(flake, |path| path.trim_prefix(flake));
        print_status(&format!("\n{} has changed; deploying again", file.to_string_lossy().escape_debug()));
    }
}

async fn report(node: &Node, deployment: &Deployment) -> Result {
    print_status("");
    for line in node.client.vms().await?.addresses(&node.network.forwarded) {
        print_status(&line);
    }
    print_status(if *deployment == Deployment::Failed {
        "the deployment has failed; save a file to try again. For a hint's command, type `nix run .#dev --` in place of `blixard`."
    } else {
        "watching the flake's files; Ctrl-C stops the VMs. `nix run .#dev -- vm list` and other commands reach this node."
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fake::{Machine, STOP_CONTAINER};

    /// Returns the arguments of each deployment until the node ends.
    async fn deployments(machine: &Machine, only: &[String]) -> Vec<String> {
        let mut node = machine.node(None).await;
        node.boot().await.unwrap();
        let error = serve(&mut node, &machine.path("flake"), Options { only, starts_empty: false })
            .await
            .unwrap_err();
        assert!(error.to_string().starts_with("the private node has stopped"), "{error}");
        machine.calls("deploy")
    }

    #[tokio::test]
    async fn saved_file_starts_another_deployment_after_a_failed_one() {
        let machine = Machine::new();
        machine.program("deploy", "test -e web.nix");
        let save = r#": > "$MACHINE/flake/web.nix""#;
        let script = format!(r#"if [ -e "$MACHINE/flake/web.nix" ]; then {STOP_CONTAINER}; else {save}; fi"#);
        machine.program("vm-logs", &script);
        assert_eq!(deployments(&machine, &[]).await, [". --prune --take-over --allow-older"; 2]);
    }

    #[tokio::test]
    async fn deployment_finishes_while_a_file_keeps_changing() {
        let machine = Machine::new();
        let write = r#"echo >> "$MACHINE/flake/database""#;
        let is_third = r#"[ "$(wc -l < "$MACHINE/flake/database")" -gt 2 ]"#;
        machine.program(
            "deploy",
            &format!("{write}; {is_third} || exec tail -f /dev/null; sleep 1; {STOP_CONTAINER}"),
        );
        assert!(deployments(&machine, &[]).await.len() >= 3);
    }

    #[tokio::test]
    async fn only_deletes_the_other_vms_and_deploys_the_named_one() {
        let machine = Machine::new();
        let vm = |id| json!({ "vm": id, "ports": [], "spec": {} });
        machine.list(&json!([vm("default/db"), vm("default/web")]));
        machine.program("vm-logs", STOP_CONTAINER);
        assert_eq!(deployments(&machine, &["web".to_owned()]).await, [".#web --take-over --allow-older"]);
        assert_eq!(machine.calls("vm-delete"), ["--no-wait default/db"]);
    }
}
