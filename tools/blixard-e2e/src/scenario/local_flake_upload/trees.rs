//! Different kinds of source trees. Each must arrive exactly as Nix sees it.

use anyhow::ensure;

use super::{
    Case, HOME, LIMIT, begin, check_matches_local_evaluation, deploy, deploy_log, owner_ok, single_vm_flake,
};
use crate::expect_texts;
use crate::host::Host;
use crate::wait;

pub(super) const CASES: &[Case] = &[
    ("a clean git tree with a revision", clean_tree),
    ("a dirty git tree", dirty_tree),
    ("a directory without git", plain_dir),
    ("a tree that is locked without being copied", lazy_tree),
    ("200 MiB", large_tree),
];

/// Memory limits for uploading a 200 MiB tree, in KiB.
const CLI_MAX_KIB: u64 = 40 * 1024;
const DAEMON_GROWTH_MAX_KIB: u64 = 24 * 1024;

/// A git repository with the flake in a subdirectory, an executable, symlinks, and a submodule, which Nix omits.
fn clean_tree(host: &Host) -> anyhow::Result<()> {
    let check = "test -x ${self.sourceInfo}/tools/run; test ! -x ${self.sourceInfo}/tools/notes; \
        test \"$(readlink ${self.sourceInfo}/link)\" = tools/run; test -L ${self.sourceInfo}/nowhere; \
        test ! -e ${self.sourceInfo}/module/file; test ! -e ${self.sourceInfo}/untracked";
    let words = r#""${self.rev} ${toString self.revCount} ${toString self.lastModified} ${self.narHash}""#;
    let flake = single_vm_flake("site", check, words);
    host.write("/tmp/flake.nix", flake, 0o644)?;
    owner_ok(
        host,
        "git config --global user.name Carol; git config --global user.email carol@localhost
         git config --global init.defaultBranch main
         mkdir module; cd module; git init -q; echo x > file; git add .; git commit -qm module; cd
         mkdir -p infra/sub/vm infra/tools; cd infra; git init -q
         cp /tmp/flake.nix sub/vm/; echo 'echo hi' > tools/run; chmod +x tools/run; echo words > tools/notes
         ln -s tools/run link; ln -s /nowhere/at/all nowhere
         git submodule --quiet add ~/module module
         git add .; git commit -qm one; echo secret > untracked",
    )?;
    let flake = format!("{HOME}/infra/sub/vm");
    let printed = deploy(host, &format!("'{flake}'"))?;
    ensure!(printed.contains("uploading /nix/store/"), "nothing was uploaded:\n{printed}");
    check_matches_local_evaluation(host, &flake, "site")?;
    let again = deploy(host, &format!("'{flake}'"))?;
    ensure!(!again.contains("uploading"), "an unchanged source was uploaded again:\n{again}");
    Ok(())
}

fn dirty_tree(host: &Host) -> anyhow::Result<()> {
    owner_ok(
        host,
        "cd infra; sed -i 's/self.rev}/self.rev or \"dirty\"}/; s/self.revCount/(self.revCount or 0)/' sub/vm/flake.nix
         echo changed >> tools/notes; echo new > added; git add added",
    )?;
    let flake = format!("{HOME}/infra/sub/vm");
    expect_texts(&deploy(host, &format!("'{flake}'"))?, &["uploading /nix/store/", "is dirty"])?;
    check_matches_local_evaluation(host, &flake, "site")
}

fn plain_dir(host: &Host) -> anyhow::Result<()> {
    let flake = single_vm_flake("plain", "test -s '${self}/ü b'; test -d ${self}/empty", "\"${self}\"");
    host.write("/tmp/flake.nix", flake, 0o644)?;
    owner_ok(host, "mkdir -p plain/empty; cd plain; cp /tmp/flake.nix .; echo x > 'ü b'")?;
    deploy(host, "./plain")?;
    check_matches_local_evaluation(host, &format!("{HOME}/plain"), "plain")
}

/// A wrapper that leaves no source in the store after locking a flake, like Nix 2.35 and later.
const LAZY_NIX: &str = r#"#!/bin/sh -e
[ "$4" = metadata ] || exec /usr/bin/nix "$@"
told=$(/usr/bin/nix "$@")
nix-store --delete "$(echo "$told" | grep -o '/nix/store/[a-z0-9]*-source')" >/dev/null 2>&1
echo "$told"
"#;

/// Runs as root, who shares the builder's store, so the requested source is already present when the upload starts.
fn lazy_tree(host: &Host) -> anyhow::Result<()> {
    let flake = single_vm_flake("lazy", "", "\"${self}\"");
    host.write("/root/lazy/flake.nix", flake, 0o644)?;
    host.write("/root/lazy-nix/nix", LAZY_NIX, 0o755)?;
    let printed = host.shell("PATH=/root/lazy-nix:$PATH blixard deploy /root/lazy 2>&1")?;
    ensure!(printed.contains("uploading /nix/store/"), "the source was in the store:\n{printed}");
    Ok(())
}

/// Neither side may hold the source in memory.
fn large_tree(host: &Host) -> anyhow::Result<()> {
    let flake = single_vm_flake("large", "test $(stat -c %s ${self}/data) = 209715200", "\"${self}\"");
    host.write("/tmp/flake.nix", flake, 0o644)?;
    owner_ok(host, "mkdir large; cd large; cp /tmp/flake.nix .; head -c 209715200 /dev/urandom > data")?;
    let pid = host.main_pid("blixardd")?;
    let daemon = || host.memory_kib(&pid, "VmHWM");
    host.shell(&format!("echo 5 > /proc/{pid}/clear_refs"))?;
    let before = daemon()?;
    begin(host, "blixard deploy ./large")?;
    let mut cli = 0;
    let printed = wait::for_text("exit ", LIMIT, || {
        cli = cli.max(host.memory_kib("$(pgrep --exact --newest blixard)", "VmHWM").unwrap_or(0));
        deploy_log(host)
    })?;
    ensure!(printed.contains("exit 0"), "{printed}");
    let growth = daemon()?.saturating_sub(before);
    println!("200 MiB: the command line needed {} MiB, the daemon {} MiB more", cli >> 10, growth >> 10);
    ensure!(cli > 0 && cli < CLI_MAX_KIB, "the command line needed {cli} KiB");
    ensure!(growth < DAEMON_GROWTH_MAX_KIB, "the daemon needed {growth} KiB more");
    Ok(())
}
