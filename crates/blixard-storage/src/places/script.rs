//! Runs the [helper](super::helper) and the functions of `host.sh`. Whatever reads a guest's files is confined.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use blixard_core::ports::places::ShareSize;
use blixard_core::ports::sandbox::{Access, Input, Mount, MountMode, Privilege};
use blixard_core::ports::volumes::VolumeError;
use blixard_model::Backing;
use serde::de::DeserializeOwned;

use super::helper::{FROM, Request, TO};
use super::owners::OtherOwners;
use super::refused;
use super::restore::Estimate;
use super::survey::{Layout, Survey};
use crate::image::Owner;
use crate::program::{Program, Programs};

type Result<T, E = VolumeError> = std::result::Result<T, E>;

const BASH: Program = Program { name: "bash", package: "bash" };
const RSYNC: Program = Program { name: "rsync", package: "rsync" };
const HELPER: Program = Program { name: "blixardd", package: "blixard" };
const WORK: &str = "/run/blixard-data";

/// Without programs, every call fails.
#[derive(Debug, Clone, Default)]
pub(crate) struct Script {
    pub(crate) programs: Option<Programs>,
    /// The path of this daemon's own program.
    pub(crate) daemon: String,
}

/// A directory whose files are to replace those of another.
#[derive(Clone, Copy)]
pub(crate) struct Transfer<'a> {
    pub(crate) from: &'a Path,
    pub(crate) to: &'a Path,
    /// See [`Layout::preserved`].
    pub(crate) preserved: &'a BTreeSet<String>,
}

fn unconfined(input: Option<OwnedFd>) -> Access {
    Access { privilege: Privilege::Root, input: input.map(|file| Input(Arc::new(file))), ..Access::default() }
}

fn confined(from: Option<&Path>, to: &Path, input: Option<File>) -> Access {
    let mount =
        |from: &Path, name, mode| Mount { from: from.to_owned(), to: format!("{WORK}/{name}").into(), mode };
    let source = from.map(|from| mount(from, FROM, MountMode::Read));
    Access {
        mounts: source.into_iter().chain([mount(to, TO, MountMode::Write)]).collect(),
        privilege: Privilege::OwnsFiles,
        directory: Some(WORK),
        input: input.map(|file| Input(Arc::new(file.into()))),
        ..Access::default()
    }
}

/// Replaces the paths in a confined program's message with those that they have on the host.
fn with_host_paths(message: &str, mounts: &[Mount]) -> String {
    mounts.iter().fold(message.to_owned(), |message, mount| {
        message.replace(mount.to.as_ref(), &mount.from.to_string_lossy())
    })
}

impl Script {
    fn programs(&self, path: &str) -> Result<&Programs> {
        self.programs.as_ref().ok_or_else(|| refused(path, "this host lists no paths"))
    }

    fn find(&self, program: Program, path: &str) -> Result<String> {
        self.programs(path)?.find(program).map_err(|error| refused(path, error.to_string()))
    }

    /// Returns its output. An error names `path`.
    async fn run(&self, program: Program, argv: &[&str], path: &str, access: Access) -> Result<Vec<u8>> {
        let programs = self.programs(path)?;
        let mounts = access.mounts.clone();
        let command = programs.command("share", argv.iter().map(ToString::to_string).collect(), access);
        let mut reason = None;
        let read = |line: &str| {
            reason.get_or_insert_with(|| blixard_model::text::one_line(&with_host_paths(line, &mounts)));
        };
        match programs.run(program, command, &[], read).await {
            Ok((0, output)) => Ok(output),
            Ok((status, _)) => {
                Err(refused(path, reason.unwrap_or_else(|| format!("a program exited with status {status}"))))
            }
            Err(error) => Err(refused(path, error.to_string())),
        }
    }

    /// Returns the lines of its output.
    async fn shell(&self, words: &[&str], path: &str, access: Access) -> Result<Vec<String>> {
        let bash = self.find(BASH, path)?;
        // With a socket as its input, bash would read its start-up files.
        let argv = [&[&bash, "--norc", "-c", include_str!("host.sh"), "bash"], words].concat();
        let output = self.run(BASH, &argv, path, access).await?;
        Ok(String::from_utf8_lossy(&output).lines().map(str::to_owned).collect())
    }

    async fn call<T: DeserializeOwned>(&self, request: &Request, path: &Path, access: Access) -> Result<T> {
        let path = &path.to_string_lossy();
        let invalid =
            |error: serde_json::Error| refused(path, format!("{error}; restart blixardd if it was upgraded"));
        let request = serde_json::to_string(request).map_err(invalid)?;
        let output = self.run(HELPER, &[&self.daemon, "inspect-files", &request], path, access).await?;
        let result: Result<T, String> = serde_json::from_slice(&output).map_err(invalid)?;
        result.map_err(|reason| refused(path, blixard_model::text::one_line(&reason)))
    }

    pub(crate) async fn survey(&self, backing: Backing<'_>, others: Vec<String>) -> Result<Survey> {
        let path = Path::new(backing.path());
        let request = Request::Survey { path: path.to_owned(), is_share: backing.is_directory(), others };
        self.call(&request, path, unconfined(None)).await
    }

    /// The layout without the subvolumes inside the directory.
    pub(crate) async fn file_system(&self, path: &Path) -> Result<Layout> {
        let request = Request::Layout { path: path.to_owned(), finds_subvolumes: false };
        self.call(&request, path, unconfined(None)).await
    }

    /// Fails if a copy of the share would omit a part of it.
    pub(crate) async fn layout(&self, share: &Path) -> Result<Layout> {
        let request = Request::Layout { path: share.to_owned(), finds_subvolumes: true };
        let layout: Layout = self.call(&request, share, unconfined(None)).await?;
        check_nested(share, &layout).map(|()| layout)
    }

    pub(crate) async fn can_clone_in(&self, path: &Path) -> Result<bool> {
        self.call(&Request::CanClone { path: path.to_owned() }, path, unconfined(None)).await
    }

    /// Finds what would keep [`Self::restore`] or [`Self::copy`] from finishing. `notes` saves the former some reading.
    pub(crate) async fn check(&self, transfer: Transfer<'_>, notes: Option<File>) -> Result<Estimate> {
        self.find(RSYNC, &transfer.to.to_string_lossy())?;
        let request = Request::CheckRestore { preserved: transfer.preserved.clone() };
        self.call(&request, transfer.to, confined(Some(transfer.from), transfer.to, notes)).await
    }

    pub(crate) async fn restore(&self, transfer: Transfer<'_>, notes: Option<File>) -> Result<()> {
        self.find(RSYNC, &transfer.to.to_string_lossy())?;
        let request = Request::PrepareRestore { preserved: transfer.preserved.clone() };
        self.call::<()>(&request, transfer.to, confined(Some(transfer.from), transfer.to, notes)).await?;
        self.transfer("update", transfer, transfer.to).await
    }

    /// The target must be empty.
    pub(crate) async fn copy(&self, transfer: Transfer<'_>) -> Result<()> {
        let copied = self.transfer("copy", transfer, transfer.from).await;
        if copied.is_err() {
            // rsync's message is hard to read if a path is too long.
            let request = Request::CheckPaths { preserved: transfer.preserved.clone() };
            self.call::<()>(&request, transfer.from, confined(Some(transfer.from), transfer.to, None))
                .await?;
        }
        copied
    }

    /// An error names `share`.
    async fn transfer(
        &self,
        function: &str,
        Transfer { from, to, preserved }: Transfer<'_>,
        share: &Path,
    ) -> Result<()> {
        let excluded: Vec<String> = preserved.iter().map(|name| format!("--exclude=/{name}")).collect();
        let words: Vec<&str> = [function].into_iter().chain(excluded.iter().map(String::as_str)).collect();
        self.shell(&words, &share.to_string_lossy(), confined(Some(from), to, None)).await.map(drop)
    }

    pub(crate) async fn measure(&self, share: &Path) -> Result<ShareSize> {
        let path = share.to_string_lossy();
        let printed = self.shell(&["measure"], &path, confined(None, share, None)).await?;
        let numbers: Vec<u64> = printed.iter().filter_map(|line| line.parse().ok()).collect();
        match numbers[..] {
            [mib, files] => Ok(ShareSize { mib, files }),
            _ => Err(refused(&path, "its size is unknown")),
        }
    }

    pub(crate) async fn seed(&self, snapshot: &Path) -> Result<()> {
        self.call(&Request::Seed, snapshot, confined(None, snapshot, None)).await
    }

    pub(super) async fn chown(&self, share: &Path, owner: Owner, others: OtherOwners) -> Result<()> {
        let preserved = self.layout(share).await?.preserved;
        let request = Request::Give { user: owner.user, group: owner.group, others, preserved };
        self.call(&request, share, confined(None, share, None)).await
    }

    pub(crate) async fn on_host(&self, words: &[&str]) -> Result<Vec<String>> {
        self.with_input(words, None).await
    }

    pub(crate) async fn with_input(&self, words: &[&str], input: Option<OwnedFd>) -> Result<Vec<String>> {
        self.shell(words, words.get(1).unwrap_or(&""), unconfined(input)).await
    }

    pub(crate) async fn on_path(&self, function: &str, path: &Path) -> Result<Vec<String>> {
        self.on_host(&[function, &path.to_string_lossy()]).await
    }

    /// A guest can nest directories deeply enough to overflow the stack of `remove_dir_all`.
    pub(crate) async fn remove(&self, path: &Path) -> Result<()> {
        if path.exists() { self.on_path("remove", path).await.map(drop) } else { Ok(()) }
    }

    pub(super) async fn extract(&self, archive: File, to: &Path) -> Result<()> {
        self.shell(&["extract"], &to.to_string_lossy(), confined(None, to, Some(archive))).await.map(drop)
    }
}

pub(super) fn check_nested(share: &Path, layout: &Layout) -> Result<()> {
    layout.nested.as_ref().map_or(Ok(()), |nested| {
        let nested = blixard_model::text::one_line(nested);
        let reason = format!("it contains the file system or subvolume {nested}, which a snapshot would omit; move that out of it");
        Err(refused(&share.to_string_lossy(), reason))
    })
}
