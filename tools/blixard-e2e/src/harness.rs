//! Runs `checks/harness`, which builds systems of real NixOS with Debian's programs.
//!
//! Everything is cached in `target/testhost/nixos-<hash of the Debian recipe>`:
//!
//! | directory | contents |
//! |---|---|
//! | `debian` | the Debian system in which the harness runs, and from which it takes programs |
//! | `root` | the lower layer of each host's root file system, with the Nix store |
//! | `state` | the builder's `/nix/var`; each host has its own |

#![allow(clippy::print_stdout, reason = "progress goes to the scenario's log")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use rustix::fs::FlockOperation;
use sha2::{Digest as _, Sha256};

use crate::host::{Binaries, Host};
use crate::image::{self, Image};
use crate::{Workspace, checkouts, process};

/// Has a systemd and a Nix that are at least as new as those of NixOS.
const SUITE: &str = "testing";

const NIX_CONFIG: &str = "\
experimental-features = nix-command flakes
substituters =
flake-registry =
build-users-group =
keep-derivations = false
sandbox = true
sandbox-fallback = false";

/// The inputs of a build.
pub(crate) struct Sources {
    pub(crate) nixpkgs: PathBuf,
    pub(crate) microvm: PathBuf,
    pub(crate) binaries: Binaries,
    /// Further checkouts, by the name of their flake input.
    pub(crate) inputs: Vec<(&'static str, PathBuf)>,
    /// The programs of applications that Debian lacks.
    pub(crate) programs: Vec<PathBuf>,
}

/// The results of a build.
#[derive(Debug)]
pub(crate) struct Systems {
    root: PathBuf,
    paths: BTreeMap<String, String>,
}

impl Systems {
    /// The store path of `SET.MEMBER`, or of `buildInputs`.
    pub(crate) fn path(&self, name: &str) -> anyhow::Result<&str> {
        self.paths.get(name).map(String::as_str).with_context(|| format!("the harness did not build {name}"))
    }

    /// Registers the inputs of the guests' builds in a host's store. They stand in for a binary cache.
    pub(crate) fn load_build_inputs(&self, host: &Host) -> anyhow::Result<()> {
        host.shell(&format!("nix-store --load-db < {}", self.path("buildInputs")?)).map(drop)
    }

    /// The place of `SET.MEMBER` on this machine.
    pub(crate) fn file(&self, name: &str) -> anyhow::Result<PathBuf> {
        Ok(self.root.join(self.path(name)?.trim_start_matches('/')))
    }

    /// Adds the paths of a `closureInfo` to a Debian host's store. Their programs run only in a root file system that
    /// has the links to the runtime, which are put in the directory `links`.
    pub(crate) fn copy_closure(&self, name: &str, host: &Host, links: &str) -> anyhow::Result<()> {
        let info = self.file(name)?;
        let runtime = fs::read_link(self.root.join("usr/debian"))?.display().to_string();
        let closure = fs::read_to_string(info.join("store-paths"))?;
        let store_paths: BTreeSet<&str> = closure.lines().chain([runtime.as_str()]).collect();
        host.run_ok(&["nix-store", "--init"])?;
        self.copy_into(store_paths, &host.see("/nix/store")?)?;
        let registration = fs::read(info.join("registration"))?;
        host.run_within(Duration::from_mins(1), &["nix-store", "--load-db"], &registration)?.ok()?;

        let links = host.see(links)?;
        fs::create_dir_all(&links)?;
        self.copy_into(["/usr", "/lib", "/lib64"], &links)
    }

    /// Copies absolute paths of the hosts' root file system into a directory of this machine.
    fn copy_into<'a>(
        &self,
        paths: impl IntoIterator<Item = &'a str>,
        directory: &Path,
    ) -> anyhow::Result<()> {
        let target = format!("--target-directory={}", directory.display());
        let mut argv = vec!["cp".to_owned(), "-a".to_owned(), target];
        argv.extend(paths.into_iter().map(|path| format!("{}{path}", self.root.display())));
        process::capture(&argv, "cp", &[])?.ok().map(drop)
    }

    /// An image whose hosts boot these machines.
    pub(crate) fn image(&self, machines: &[&str]) -> anyhow::Result<Image> {
        let inits = machines.iter().map(|machine| self.path(machine).map(str::to_owned));
        Ok(Image::with_inits(self.root.clone(), inits.collect::<anyhow::Result<_>>()?))
    }
}

/// Builds these sets of `checks/harness/systems.nix`. Only one build runs at a time.
pub(crate) fn build(workspace: &Workspace, sources: &Sources, names: &[&str]) -> anyhow::Result<Systems> {
    let module_list = sources.nixpkgs.join("nixos/modules/module-list.nix");
    anyhow::ensure!(
        module_list.exists(),
        "{} does not exist; expected a checkout of nixpkgs",
        module_list.display()
    );
    let lock =
        File::create(workspace.testhost().join("nixos.lock")).context("cannot create the harness's lock")?;
    rustix::fs::flock(&lock, FlockOperation::LockExclusive).context("cannot lock the harness")?;
    image::install_programs(&[("bwrap", "bubblewrap")], &mut |line| println!("{line}"))?;
    let dir = prepare(workspace)?;

    let mut argv = enter(workspace, &dir, sources);
    argv.extend(["python3", "-B", "/mnt/sources/blixard/checks/harness/build.py"].map(str::to_owned));
    argv.extend(names.iter().map(ToString::to_string));
    let json = process::capture(&argv, "checks/harness/build.py", &[])?.ok()?;
    let paths =
        serde_json::from_str(&json).with_context(|| format!("build.py printed invalid JSON: {json}"))?;
    Ok(Systems { root: dir.join("root"), paths })
}

/// Returns the cache directory, after installing its Debian system if necessary.
fn prepare(workspace: &Workspace) -> anyhow::Result<PathBuf> {
    let list = workspace.root().join("checks/harness/packages.txt");
    let packages = fs::read_to_string(&list).with_context(|| format!("cannot read {}", list.display()))?;
    let include = format!("--include={}", packages.split_whitespace().collect::<Vec<_>>().join(","));
    let argv = [
        "mmdebstrap",
        "--variant=minbase",
        &include,
        "--dpkgopt=path-exclude=/usr/share/doc/*",
        "--dpkgopt=path-exclude=/usr/share/man/*",
        "--dpkgopt=path-exclude=/usr/share/locale/*/*",
        // NixOS's default locale.
        r#"--customize-hook=chroot "$1" localedef -i en_US -f UTF-8 en_US.UTF-8"#,
        // These are only unpacked: one conflicts with systemd-resolved, and the other would set up /nix.
        r#"--customize-hook=cd "$1/tmp"; APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get download openresolv nix-setup-systemd; for file in *.deb; do dpkg -x "$file" "$1/opt/unpacked"; done"#,
        SUITE,
    ];
    let digest = data_encoding::HEXLOWER.encode(&Sha256::digest(argv.join("\n")));
    let dir = workspace.testhost().join(format!("nixos-{digest:.16}"));
    if !dir.join("debian").exists() {
        let unfinished = dir.join("debian.unfinished");
        if unfinished.exists() {
            fs::remove_dir_all(&unfinished)?;
        }
        fs::create_dir_all(dir.join("root/nix/store"))?;
        fs::create_dir_all(dir.join("state"))?;
        println!("installing Debian {SUITE} in {}", dir.display());
        let mut log = File::create(dir.join("debian.log"))?;
        image::bootstrap(argv.map(str::to_owned).to_vec(), &unfinished, &mut log)?;
        fs::rename(&unfinished, dir.join("debian")).context("cannot rename the finished Debian system")?;
    }
    Ok(dir)
}

/// The command prefix that runs a program in the Debian system, without a network.
fn enter(workspace: &Workspace, dir: &Path, sources: &Sources) -> Vec<String> {
    let mount =
        |kind: &str, from: &Path, to: &str| [kind.to_owned(), from.display().to_string(), to.to_owned()];
    let mut argv = vec!["bwrap".to_owned()];
    argv.extend(mount("--bind", &dir.join("debian"), "/"));
    argv.extend(["--dev", "/dev", "--tmpfs", "/mnt"].map(str::to_owned));
    for (from, to) in [("root", "/mnt/root"), ("root/nix/store", "/nix/store"), ("state", "/nix/var")] {
        argv.extend(mount("--bind", &dir.join(from), to));
    }
    argv.extend(mount("--ro-bind", &sources.nixpkgs, "/mnt/sources/nixpkgs"));
    argv.extend(mount("--ro-bind", &sources.microvm, "/mnt/sources/microvm"));
    for (name, checkout) in &sources.inputs {
        argv.extend(mount("--ro-bind", checkout, &format!("/mnt/sources/{name}")));
    }
    for name in checkouts::OURS {
        argv.extend(mount(
            "--ro-bind",
            &workspace.root().join(name),
            &format!("/mnt/sources/blixard/{name}"),
        ));
    }
    let Binaries { blixard, blixardd, lease, guest, dev, .. } = &sources.binaries;
    let dev = dev.exists().then_some(dev);
    for program in [blixard, blixardd, lease, guest].into_iter().chain(dev).chain(&sources.programs) {
        let name = program.file_name().unwrap_or_default().display();
        argv.extend(mount("--ro-bind", program, &format!("/mnt/programs/{name}")));
    }
    // Nix needs root's capabilities for its own sandbox.
    argv.extend(
        ["--unshare-net", "--unshare-pid", "--die-with-parent", "--cap-add", "ALL", "--clearenv"]
            .map(str::to_owned),
    );
    for (name, value) in [("PATH", "/usr/bin:/usr/sbin"), ("HOME", "/root"), ("NIX_CONFIG", NIX_CONFIG)] {
        argv.extend(["--setenv", name, value].map(str::to_owned));
    }
    // bwrap's `--proc` hides some files, and Nix's sandbox then cannot mount its own.
    argv.extend(["sh", "-c", r#"mount -t proc proc /proc && exec "$@""#, "sh"].map(str::to_owned));
    argv
}
