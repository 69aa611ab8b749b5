//! Updates a VM on a host whose Nix store is a small XFS file system.

use anyhow::{Context as _, ensure};

use super::delta_transfer::{IMAGE_BYTES, deploy, form_cluster};
use crate::host::Host;
use crate::scenario::{Context, Skipped};
use crate::{image, process};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let hosts = context.hosts::<2>()?;
    let [builder, host] = &hosts;
    mount_xfs(host).map_err(|error| Skipped(format!("needs XFS and loop devices: {error:#}")))?;
    form_cluster(&hosts, &binaries, "[storage]\nkeep_generations = 2\ngc_below_mib = 0\n")?;
    deploy(builder, host, "web", 1)?;
    let before = store_figure(builder, "freeBytes")?;
    for generation in 2..=4 {
        deploy(builder, host, "web", generation)?;
    }
    let used = before.saturating_sub(store_figure(builder, "freeBytes")?);
    ensure!(used < IMAGE_BYTES / 4, "three updates took {used} bytes");

    host.await_success("! ls /nix/store/*-web-[12].img")?;
    builder
        .shell("ls /nix/store/*-web-1.img")
        .context("the builder deleted an image, although that is turned off")?;
    let kept = store_figure(builder, "keptBytes")?;
    ensure!(kept / IMAGE_BYTES == 2, "{kept} bytes are kept");
    builder.shell("blixard rollback")?;
    host.shell("nix-store --verify-path /nix/store/*-web-3.img /nix/store/*-web-4.img").map(drop)
}

fn store_figure(builder: &Host, key: &str) -> anyhow::Result<u64> {
    let report = builder.json("gc --dry-run --node n2")?;
    report
        .pointer(&format!("/stores/0/{key}"))
        .and_then(serde_json::Value::as_u64)
        .with_context(|| format!("no {key} in {report}"))
}

fn mount_xfs(host: &Host) -> anyhow::Result<()> {
    image::install_programs(&[("mkfs.xfs", "xfsprogs")], &mut |_| ())?;
    host.shell("truncate --size=1G /root/store.xfs")?;
    let file = host.see("/root/store.xfs")?.display().to_string();
    process::run(&["mkfs.xfs", "-q", "-m", "reflink=1", &file])?;
    let device = process::run(&["losetup", "--find", "--show", &file])?;
    let mounted = process::run(&["stat", "--printf=%Hr %Lr", device.trim()]).and_then(|numbers| {
        host.shell(&format!(
            "mknod /dev/store b {numbers}; mkdir -p /nix/store; mount -t xfs /dev/store /nix/store"
        ))
    });
    // A mounted device is released when the host ends.
    process::run(&["losetup", "--detach", device.trim()])?;
    mounted.map(drop)
}
