//! Runs the programs that a real host runs in systemd units.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;

use async_trait::async_trait;
use blixard_core::ports::host_network::{NetworkService, NetworkServices, ServiceKind};
use blixard_core::ports::sandbox::{
    MountMode, ProgramEnd, Sandbox, SandboxError, SandboxOutput, SandboxedProgram, StderrSink,
};
use blixard_core::ports::units::UnitError;
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use super::haproxy;

/// Gives each program its mounts and its own `/tmp`, but no limits.
#[derive(Debug)]
pub(super) struct MountNamespaces;

#[async_trait]
impl Sandbox for MountNamespaces {
    async fn run(
        &self,
        SandboxedProgram { argv, environment, files, access, .. }: SandboxedProgram,
        stderr: StderrSink<'_>,
    ) -> Result<SandboxOutput, SandboxError> {
        let mut script = "mount -t tmpfs tmpfs /tmp\n".to_owned();
        for mount in &access.mounts {
            if mount.mode == MountMode::Create {
                drop(fs::create_dir(&mount.from));
            }
            if mount.from.exists() {
                let options = if mount.mode == MountMode::Read { "bind,ro" } else { "bind" };
                script += &format!("mount --mkdir -o {options} {} {}\n", mount.from.display(), mount.to);
            }
        }
        let output = if access.merges_output { ">&2" } else { "" };
        script += &format!("cd {}\nexec \"$@\" {output}", access.directory.unwrap_or("/"));
        let input = access.input.map_or_else(Stdio::null, |input| input.0.try_clone().unwrap().into());
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", &script, "sh"]).args(argv).envs(environment).envs(files);
        command.stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().unwrap();
        // The command has a copy of the input, which would keep a socket open.
        drop(command);
        let mut messages = child.stderr.take().unwrap();
        let pass_on = async {
            let mut buffer = [0; 4096];
            while let length @ 1.. = messages.read(&mut buffer).await.unwrap() {
                stderr(&buffer[..length]);
            }
        };
        let output = tokio::join!(child.wait_with_output(), pass_on).0.unwrap();
        let killed = || ProgramEnd::Killed(output.status.signal().unwrap());
        let end = output.status.code().map_or_else(killed, ProgramEnd::Exited);
        Ok(SandboxOutput { end, stdout: output.stdout })
    }
}

/// Runs the DNS server, `wireguard-go` and `sysctl` as child processes, and a fake in place of HAProxy.
#[derive(Default)]
pub(super) struct Processes(Mutex<BTreeMap<&'static str, JoinSet<()>>>);

#[async_trait]
impl NetworkServices for Processes {
    async fn ensure(&self, service: NetworkService) -> Result<(), UnitError> {
        // Only systemd would end all processes of such a service, and remove its table.
        if matches!(service.kind, ServiceKind::Table(_)) {
            return Ok(());
        }
        let mut command = Command::new(&service.argv[0]);
        command.args(&service.argv[1..]).kill_on_drop(true);
        if service.kind == ServiceKind::Settings {
            assert!(command.status().await.unwrap().success(), "{service:?}");
            return Ok(());
        }
        self.0.lock().await.entry(service.name).or_insert_with(|| {
            let mut task = JoinSet::new();
            match service.kind {
                ServiceKind::Proxy { files } => task.spawn(haproxy::serve(files)),
                _ => task.spawn(async move { drop(command.status().await) }),
            };
            task
        });
        Ok(())
    }

    async fn remove(&self, name: &'static str) -> Result<(), UnitError> {
        if let Some(mut task) = self.0.lock().await.remove(name) {
            task.shutdown().await;
        }
        Ok(())
    }
}
