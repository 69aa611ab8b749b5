//! Scenarios with guests and disks that come from microvm.nix.

use anyhow::ensure;

use super::Context;
use super::bad_input::{Expected, check, refused};
use super::guest::{Guest, field};
use crate::host::Host;
use crate::{Workspace, checkouts, expect_texts};

const FLAKE: &str = "/root/migration";
const OLD_DISK: &str = "/root/old.img";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    checkouts::make_account(host)?;
    host.install_blixard(&context.binaries()?)?;
    let flake = Workspace::here()?.fixtures().join("migration/flake.nix");
    host.copy_in(&flake, &format!("{FLAKE}/flake.nix"), 0o644)?;
    host.shell(&format!("truncate -s 64M {OLD_DISK}; mkfs.ext4 -q -b 4096 -L OLD {OLD_DISK}"))?;

    refusals_name_microvm_options(host)?;
    dry_run_makes_the_checks_of_a_start(host)?;
    unreadable_disk_is_refused(host)?;
    guests_of_a_host_start_with_an_imported_disk(host)?;
    guest_of_another_host_is_not_replaced(host)?;
    socket_in_tmp_is_reached(host)?;
    replacing_a_volume_keeps_its_disk(host)?;
    disk_copied_by_hand_is_adopted(host)?;
    killed_guest_is_reported(host)?;
    stopped_guest_is_deployed_on_request(host)?;
    configuration_name_is_mapped(host)
}

fn stopped_guest_is_deployed_on_request(host: &Host) -> anyhow::Result<()> {
    for selection in ["server.manual", "server --include-stopped"] {
        let deploy = format!("blixard deploy {}", configuration(selection));
        for (script, status) in
            [(deploy.clone(), "stopped"), (format!("blixard vm start manual; {deploy}"), "healthy")]
        {
            host.shell(&script)?;
            let shown = Guest { host, name: "manual" }.shown()?;
            ensure!(field(&shown, "status") == status, "{shown}");
        }
        host.shell("blixard vm delete --yes manual")?;
    }
    let expected = Expected { code: 7, mentions: &["no such guest"], hint: "" };
    refused(host, &["deploy", &configuration("server.absent")], &expected)
}

fn configuration(name: &str) -> String {
    format!("{FLAKE}#nixosConfigurations.{name}")
}

fn await_label(host: &Host, name: &'static str, label: &str) -> anyhow::Result<()> {
    host.await_success(&format!("blixard vm logs {name} | grep 'label {label}'")).map(drop)
}

fn refusals_name_microvm_options(host: &Host) -> anyhow::Result<()> {
    let all = ["microvm.volumes[0].image", "microvm.shares[0].source", "microvm.socket"];
    let cases: [(&str, &[&str]); 5] = [
        ("refused", &all),
        ("tiny", &["microvm.mem: 1 is"]),
        ("laptop", &["not a microvm.nix guest"]),
        ("starter", &[".#nixosConfigurations.tiny"]),
        ("dotted", &["microvm.shares[0].source", "write \"/srv/data\""]),
    ];
    for (name, mentions) in cases {
        let output = host.run(&["blixard", "deploy", &configuration(name)])?;
        check(&output, &Expected { code: 7, mentions, hint: "" })?;
        let repeats = |line: &str| line.matches(&format!("nixosConfigurations.{name}")).count() > 1;
        ensure!(!output.stderr.lines().any(repeats), "the name is repeated: {}", output.stderr);
    }
    let expected =
        Expected { code: 7, mentions: &["share keys", "inside the Nix store"], hint: "environment.etc" };
    refused(host, &["deploy", &configuration("with-keys")], &expected)?;
    let expected =
        Expected { code: 7, mentions: &["microvms.server"], hint: "`.#nixosConfigurations.server`" };
    refused(host, &["deploy", &format!("{FLAKE}#server")], &expected)
}

fn dry_run_makes_the_checks_of_a_start(host: &Host) -> anyhow::Result<()> {
    host.shell(
        r#"mkdir -p /srv/images; truncate -s 8M /srv/real.img; ln -s ../real.img /srv/images/link.img
        mkdir -m 750 /srv/images/private
        printf '[host]\nimage_directories = ["/srv/images"]\nshared_directories."/srv/absent".writable = true\n' \
            >>/etc/blixard/blixardd.toml
        systemctl restart blixardd"#,
    )?;
    expect_texts(
        &host.shell(&format!("blixard deploy --dry-run {} 2>&1", configuration("obstructed")))?,
        &[
            "cannot write to /var/lib/old/tty.sock",
            "it leads to /srv/real.img",
            "it is read-only for blixardd",
            "only root may enter /srv/images/private",
            "with absent0: the host has no such interface",
            "/srv/absent: the directory does not exist",
        ],
    )
}

fn configuration_name_is_mapped(host: &Host) -> anyhow::Result<()> {
    for name in ["web-x86_64", "web-x86-64"] {
        host.run_ok(&["blixard", "deploy", &configuration(name)])?;
    }
    let printed = host.shell(&format!("blixard deploy {} 2>&1", configuration("web-x86_64")))?;
    ensure!(printed.contains("cached evaluation"), "the evaluation was not cached: {printed}");
    host.run_ok(&["blixard", "deploy", "--prune", FLAKE])?;
    let shown = Guest { host, name: "web-x86-64" }.shown()?;
    ensure!(field(&shown, "status") == "healthy" && field(&shown, "runningGeneration") == 1, "{shown}");
    Ok(())
}

fn unreadable_disk_is_refused(host: &Host) -> anyhow::Result<()> {
    // This caller may use the daemon, which could read the file.
    host.shell(
        "getent group blixard || groupadd blixard; useradd --gid blixard importer; systemctl restart blixardd; \
         truncate -s 1M /srv/private.img; chmod 600 /srv/private.img",
    )?;
    let import = "/usr/local/bin/blixard volume import moved:data.img /srv/private.img";
    let output = host.run(&[
        "sh",
        "-c",
        &format!("setpriv --reuid importer --regid blixard --clear-groups {import}"),
    ])?;
    check(
        &output,
        &Expected { code: 4, mentions: &["cannot import /srv/private.img"], hint: "can read the file" },
    )
}

fn guests_of_a_host_start_with_an_imported_disk(host: &Host) -> anyhow::Result<()> {
    host.run_ok(&["blixard", "volume", "import", "moved:data.img", OLD_DISK])?;
    host.run_ok(&["blixard", "deploy", &configuration("server")])?;
    await_label(host, "moved", "OLD")?;
    let image = "/var/lib/blixard/vms/default/moved/data.img";
    host.run_ok(&["cmp", OLD_DISK, image])?;
    let blocks: u64 = host.run_ok(&["stat", "--format=%b", image])?.trim().parse()?;
    ensure!(blocks * 512 < 8 << 20, "the copy is not sparse: {blocks} blocks");
    // The flake's own VMs do not include the host's guests, and pruning must keep them.
    host.run_ok(&["blixard", "deploy", "--prune", FLAKE])?;
    let vms = host.run_ok(&["blixard", "vm", "list"])?;
    ensure!(vms.matches(" healthy ").count() == 3 && !vms.contains("manual"), "{vms}");
    Ok(())
}

fn guest_of_another_host_is_not_replaced(host: &Host) -> anyhow::Result<()> {
    let second = configuration("second");
    let expected = Expected { code: 6, mentions: &["guest of the host server"], hint: "--take-over" };
    for command in ["plan", "deploy"] {
        refused(host, &[command, &second], &expected)?;
    }
    for (name, warning) in
        [("moved", "replaces the guest of the host server"), ("server", "microvm.autostart has tiny")]
    {
        let printed =
            host.shell(&format!("blixard deploy --dry-run --no-eval-cache {} 2>&1", configuration(name)))?;
        ensure!(printed.contains(warning), "no `{warning}` in {printed}");
    }
    host.run_ok(&["blixard", "deploy", "--dry-run", "--take-over", &second]).map(drop)
}

fn socket_in_tmp_is_reached(host: &Host) -> anyhow::Result<()> {
    let output = host.shell("blixard vm stop tmpsock 2>&1")?;
    ensure!(!output.contains("killed"), "{output}");
    Ok(())
}

fn replacing_a_volume_keeps_its_disk(host: &Host) -> anyhow::Result<()> {
    host.shell("truncate -s 64M /root/new.img; mkfs.ext4 -q -L NEW /root/new.img")?;
    host.shell("blixard vm stop moved; blixard volume import moved:data-img /root/new.img --replace")?;
    host.shell("blixard vm start moved")?;
    await_label(host, "moved", "NEW")?;
    host.run_ok(&["cmp", OLD_DISK, "/var/lib/blixard/vms/default/moved/data-img.replaced-1"]).map(drop)
}

fn disk_copied_by_hand_is_adopted(host: &Host) -> anyhow::Result<()> {
    let home = "/var/lib/blixard/vms/default/copied";
    host.shell(&format!("mkdir {home}; cp {OLD_DISK} {home}/data.img"))?;
    let import = format!("blixard volume import default/copied:data-img {home}/data.img");
    refused(
        host,
        &["deploy", &configuration("copied")],
        &Expected { code: 8, mentions: &[&import], hint: "" },
    )?;
    host.shell(&import)?;
    await_label(host, "copied", "OLD")
}

fn killed_guest_is_reported(host: &Host) -> anyhow::Result<()> {
    let killed = "killed without a clean shutdown: the guest did not shut down within 200 ms";
    for command in
        ["vm restart deaf", "vm stop deaf", "vm show deaf", "events | grep ' stopped default/deaf'"]
    {
        let output = host.shell(&format!("exec 2>&1; blixard {command}"))?;
        ensure!(output.contains(killed), "`blixard {command}` does not report the kill: {output}");
    }
    Ok(())
}
