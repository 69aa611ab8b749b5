//! The root file system of test hosts, cached in `target/testhost/image-<hash of the recipe>`.
//!
//! An image is built under a lock and renamed into place when complete. Hosts use it as the read-only lower layer of an
//! overlay.

mod machine;
mod recipe;

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use rustix::fs::FlockOperation;

use crate::{Workspace, process, wait};
pub use machine::install_programs;

/// A built image.
#[derive(Debug, Clone)]
pub struct Image {
    dir: PathBuf,
    /// The first program of each host, in order. The other hosts boot the image's own systemd.
    inits: Vec<String>,
}

impl Image {
    /// Returns the image for the current recipe. Building it takes about a minute and needs a Debian mirror. Missing
    /// Debian packages are installed, and progress goes to `log_line`.
    ///
    /// # Errors
    /// If not run as root on Debian, or if the build fails.
    pub fn ready(workspace: &Workspace, log_line: &mut dyn FnMut(&str)) -> anyhow::Result<Self> {
        machine::require()?;
        install_programs(&machine::PROGRAMS, log_line)?;
        let testhost = workspace.testhost();
        fs::create_dir_all(&testhost).with_context(|| format!("cannot create {}", testhost.display()))?;
        let lock = File::create(testhost.join("image.lock")).context("cannot create the image lock")?;
        rustix::fs::flock(&lock, FlockOperation::LockExclusive).context("cannot lock the image")?;
        let dir = testhost.join(format!("image-{}", recipe::digest()));
        if !dir.exists() {
            remove_others(&testhost)?;
            build(&dir, log_line)?;
        }
        Ok(Self { dir, inits: Vec::new() })
    }

    /// This image with Ceph's servers and clients.
    pub(crate) fn with_ceph(&self) -> anyhow::Result<Self> {
        self.variant("ceph", recipe::mmdebstrap_ceph())
    }

    pub(crate) fn with_zfs(&self) -> anyhow::Result<Self> {
        self.variant("zfs", recipe::mmdebstrap_zfs())
    }

    /// This image with what `nix run .#dev` needs on Debian.
    pub(crate) fn with_user_sessions(&self) -> anyhow::Result<Self> {
        self.variant("sessions", recipe::mmdebstrap_user_sessions())
    }

    /// A variant is built at its first use, and is removed with this image.
    fn variant(&self, name: &str, argv: Vec<String>) -> anyhow::Result<Self> {
        let dir = self.dir.with_extension(name);
        let mut log =
            File::options().append(true).create(true).open(dir.with_extension(format!("{name}.log")))?;
        rustix::fs::flock(&log, FlockOperation::LockExclusive).context("cannot lock the image")?;
        if !dir.exists() {
            let unfinished = dir.with_extension(format!("{name}.unfinished"));
            process::run(&["rm", "-rf", "--one-file-system", &unfinished.display().to_string()])?;
            bootstrap(argv, &unfinished, &mut log)?;
            recipe::finish(&unfinished)?;
            fs::rename(&unfinished, &dir).context("cannot rename the finished image")?;
        }
        Ok(Self { dir, inits: Vec::new() })
    }

    /// An image whose hosts each start with their own program.
    pub(crate) fn with_inits(dir: PathBuf, inits: Vec<String>) -> Self {
        Self { dir, inits }
    }

    pub(crate) fn inits(&self) -> &[String] {
        &self.inits
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }
}

fn build(dir: &Path, log_line: &mut dyn FnMut(&str)) -> anyhow::Result<()> {
    let unfinished = dir.with_extension("unfinished");
    let log = dir.with_extension("log");
    log_line(&format!("building the test host image (about a minute; log: {})", log.display()));
    let mut log = File::create(&log).with_context(|| format!("cannot create {}", log.display()))?;
    let (built, elapsed) = wait::timed(|| {
        bootstrap(recipe::mmdebstrap(), &unfinished, &mut log)?;
        let guest_root = unfinished.join(recipe::GUEST_ROOT);
        fs::create_dir_all(guest_root.parent().unwrap_or(&unfinished))?;
        bootstrap(recipe::mmdebstrap_guest(), &guest_root, &mut log)?;
        recipe::finish(&unfinished)
    });
    built?;
    fs::rename(&unfinished, dir).context("cannot rename the finished image")?;
    log_line(&format!("built the image in {:.0} s", elapsed.as_secs_f64()));
    Ok(())
}

/// Runs an `mmdebstrap` command that lacks its last two arguments, with this machine's Debian mirror.
pub(crate) fn bootstrap(mut argv: Vec<String>, target: &Path, log: &mut File) -> anyhow::Result<()> {
    let mirror = machine::debian_mirror()?;
    argv.extend(machine::expiry_option()?);
    argv.extend([target.display().to_string(), mirror.clone()]);
    // An interrupted run would otherwise leave its mounts in the directory that the next run deletes.
    argv.splice(..0, ["unshare", "--mount"].map(str::to_owned));
    let output = process::capture(&argv, "mmdebstrap", &[])?;
    write!(log, "{}{}", output.stdout, output.stderr)?;
    output
        .ok()
        .map(drop)
        .with_context(|| format!("cannot build the image; is the mirror {mirror} reachable?"))
}

/// Removes unfinished images, and those of other recipes unless a test cluster may be using them.
fn remove_others(testhost: &Path) -> anyhow::Result<()> {
    let worlds = testhost.join("worlds");
    let in_use = worlds.exists() && fs::read_dir(&worlds)?.flatten().any(|entry| entry.path().is_dir());
    for entry in fs::read_dir(testhost)?.flatten() {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let unfinished = name.ends_with(".unfinished");
        if name.starts_with("image-") && entry.path().is_dir() && (unfinished || !in_use) {
            fs::remove_dir_all(entry.path()).with_context(|| format!("cannot remove the old {name}"))?;
        }
    }
    Ok(())
}
