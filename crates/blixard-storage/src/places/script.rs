//! Runs the functions of `host.sh`. Those that read a guest's files are confined.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use blixard_core::ports::sandbox::{Access, Input, Mount, MountMode, Privilege};
use blixard_core::ports::volumes::VolumeError;

use super::refused;
use crate::program::{Program, Programs};

const BASH: Program = Program { name: "bash", package: "bash" };
const WORK: &str = "/run/blixard-data";

/// Without programs, every call fails.
#[derive(Debug, Clone, Default)]
pub(crate) struct Script(pub(crate) Option<Programs>);

fn mount(from: &Path, name: &str, mode: MountMode) -> Mount {
    Mount { from: from.to_owned(), to: format!("{WORK}/{name}").into(), mode }
}

impl Script {
    /// Returns the lines of its output. An error names `path`.
    async fn run(&self, words: &[&str], path: &str, access: Access) -> Result<Vec<String>, VolumeError> {
        let programs = self.0.as_ref().ok_or_else(|| refused(path, "this host lists no paths"))?;
        let bash = programs.find(BASH).map_err(|error| refused(path, error.to_string()))?;
        // With a socket as its input, bash would read its start-up files.
        let argv = [&[&bash, "--norc", "-c", include_str!("host.sh"), "bash"], words].concat();
        let (command, mut reason) =
            (programs.command("share", argv.into_iter().map(str::to_owned).collect(), access), None);
        let read = |line: &str| {
            reason.get_or_insert_with(|| blixard_types::text::one_line(line));
        };
        match programs.run(BASH, command, &[], read).await {
            Ok((0, output)) => Ok(String::from_utf8_lossy(&output).lines().map(str::to_owned).collect()),
            Ok((status, _)) => {
                Err(refused(path, reason.unwrap_or_else(|| format!("a program exited with status {status}"))))
            }
            Err(error) => Err(refused(path, error.to_string())),
        }
    }

    pub(crate) async fn on_host(&self, words: &[&str]) -> Result<Vec<String>, VolumeError> {
        self.with_input(words, None).await
    }

    pub(crate) async fn with_input(
        &self,
        words: &[&str],
        input: Option<OwnedFd>,
    ) -> Result<Vec<String>, VolumeError> {
        let access = Access {
            privilege: Privilege::Root,
            input: input.map(|own| Input(Arc::new(own))),
            ..Access::default()
        };
        self.run(words, words.get(1).unwrap_or(&""), access).await
    }

    pub(crate) async fn on_path(&self, function: &str, path: &Path) -> Result<Vec<String>, VolumeError> {
        self.on_host(&[function, &path.to_string_lossy()]).await
    }

    /// A guest can nest directories deeply enough to overflow the stack of `remove_dir_all`.
    pub(crate) async fn remove(&self, path: &Path) -> Result<(), VolumeError> {
        if path.exists() { self.on_path("remove", path).await.map(drop) } else { Ok(()) }
    }

    async fn write(&self, function: &str, to: &Path, mut access: Access) -> Result<(), VolumeError> {
        access.mounts.push(mount(to, "to", MountMode::Write));
        let access = Access { privilege: Privilege::OwnsFiles, directory: Some(WORK), ..access };
        self.run(&[function], &to.to_string_lossy(), access).await.map(drop)
    }

    pub(crate) async fn between(&self, function: &str, from: &Path, to: &Path) -> Result<(), VolumeError> {
        self.write(
            function,
            to,
            Access { mounts: vec![mount(from, "from", MountMode::Read)], ..Access::default() },
        )
        .await
    }

    pub(super) async fn extract(&self, archive: File, to: &Path) -> Result<(), VolumeError> {
        self.write(
            "extract",
            to,
            Access { input: Some(Input(Arc::new(archive.into()))), ..Access::default() },
        )
        .await
    }
}
