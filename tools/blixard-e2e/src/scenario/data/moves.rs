//! Moves of a guest that keeps writing, between the second and the third host. The first is the only server.

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::{KILL_DAEMON, KILL_MIRROR, STOP_MIRROR, await_tidy, deploy, disturb, expect_failure};
use crate::host::Host;
use crate::ledger::{self, Ledger};
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, init, join};
use crate::scenario::guest::Guest;
use crate::{expect_text, expect_texts};

fn cluster(context: &mut Context) -> anyhow::Result<[Host; 3]> {
    let binaries = context.binaries()?;
    let hosts = context.hosts::<3>()?;
    let [server, others @ ..] = &hosts;
    init(server, &binaries, Kind::AllRoles, "[host]\ndisk_mib = 100\n")?;
    others.iter().try_for_each(|host| join(host, &binaries, server, Kind::Host))?;
    server.await_success("blixard network check")?;
    Ok(hosts)
}

/// Deploys a ledger that can move live.
fn deploy_on(ledger: Ledger<'_>, mut settings: Value) -> anyhow::Result<()> {
    let each_other = |verb: &str| {
        ledger.client.shell(&format!(
            "for node in n1 n2 n3; do [ $node = {} ] || blixard node {verb} $node; done",
            ledger.host.name()
        ))
    };
    let keys = settings.as_object_mut().context("the settings are no object")?;
    keys.insert("name".to_owned(), json!(ledger.name));
    let spec = keys.entry("spec").or_insert(json!({})).as_object_mut().context("the spec is no object")?;
    spec.entry("liveMigration").or_insert(json!(true));
    each_other("cordon")?;
    deploy(ledger.client, &settings)?;
    each_other("uncordon").map(drop)
}

fn command(to: Ledger<'_>, flags: &str) -> String {
    format!("vm move {} --to {} {flags}", to.name, to.host.name())
}

/// Begins a move, and runs a script on its target once that has some of the data.
fn disturb_copy(to: Ledger<'_>, flags: &str, script: &str) -> anyhow::Result<u64> {
    disturb(
        to,
        &command(to, flags),
        &format!("[ \"$(du -m {} | cut -f1)\" -ge 8 ]", to.image("first")),
        script,
    )
}

/// Waits until a host has nothing of the VM.
fn await_gone(ledger: Ledger<'_>) -> anyhow::Result<()> {
    let unit = format!("systemctl list-units --plain --no-legend 'blixard-vm*{}*'", ledger.name);
    ledger.host.await_success(&format!("! {{ ls {}*; {unit}; }} 2>/dev/null | grep .", ledger.image("*")))?;
    await_tidy(ledger)
}

/// Checks that the guest goes on writing, and that its volumes have every record.
fn check_writes(ledger: Ledger<'_>) -> anyhow::Result<u64> {
    let acked = ledger.next_acked()?;
    for volume in ["first", "second"] {
        let records = ledger::records(ledger.host, &ledger.image(volume))?;
        ensure!(records >= acked, "{volume} has {records} records, but {acked} were acknowledged");
    }
    Ok(acked)
}

/// Checks that a move has ended with these words, and has left the VM where it was.
fn check_aborted([from, to]: [Ledger<'_>; 2], id: u64, words: &str) -> anyhow::Result<()> {
    expect_failure(from.client, &format!("operation wait {id}"), 8, words)?;
    await_gone(to)?;
    check_writes(from)?;
    await_tidy(from)
}

/// The last record that the guest has acknowledged on this host.
fn last_acked_on(ledger: Ledger<'_>) -> anyhow::Result<u64> {
    let console = ledger.host.journal("blixard-vm-default-ledger-run")?;
    let mut numbers = console.lines().filter_map(|line| line.split_once("acked ")?.1.trim().parse().ok());
    numbers.next_back().context("no record was acknowledged")
}

pub(crate) fn restarting(context: &mut Context) -> anyhow::Result<()> {
    let [client, source, target] = &cluster(context)?;
    let [from, to] = [source, target].map(|host| Ledger { client, host, name: "ledger" });
    deploy_on(from, json!({ "pause": "0.01" }))?;
    from.fill(200)?;
    expect_failure(client, "vm move ledger --to n1", 6, "disk")?;
    expect_failure(client, "vm move ledger --to n2", 6, "already on n2")?;
    expect_failure(client, "vm move ledger --cancel", 5, "is not moving")?;

    let pid = Guest { host: source, name: "ledger" }.main_pid()?;
    let id = disturb_copy(to, "--restart", STOP_MIRROR)?;
    client.shell("blixard vm move ledger --cancel")?;
    check_aborted([from, to], id, "cancelled")?;
    check_aborted([from, to], disturb_copy(to, "--restart", KILL_DAEMON)?, "has failed")?;
    ensure!(Guest { host: source, name: "ledger" }.main_pid()? == pid, "the guest was restarted");

    let acked = from.next_acked()?;
    let id = disturb_copy(to, "--restart", STOP_MIRROR)?;
    source.kill()?;
    expect_failure(client, &format!("operation wait {id}"), 8, "n2 is lost")?;
    await_gone(to)?;
    source.boot()?;
    Guest { host: client, name: "ledger" }.await_status("healthy")?;
    from.check_found(acked)?;

    client.shell("blixard snapshot create ledger before")?;
    let printed = client.shell(&format!("blixard {} 2>&1", command(to, "--restart")))?;
    expect_texts(&printed, &["moved from n2 to n3, with a restart", "snapshots stay on n2"])?;
    to.check_found(last_acked_on(from)?)?;
    check_writes(to)?;
    await_gone(from)?;

    client.shell("blixard vm stop ledger")?;
    target.shell("printf '[transfer]\\nsend_bytes_per_s = 25000000\\n' >> /etc/blixard/blixardd.toml; systemctl restart blixardd")?;
    target.await_success("blixard vm list")?;
    let (moved, elapsed) =
        crate::wait::timed(|| client.await_success(&format!("blixard {} --json", command(from, ""))));
    ensure!(elapsed.as_secs() >= 6, "200 MiB were sent at 25 MB/s in {elapsed:?}");
    let moved: Value = serde_json::from_str(&moved?)?;
    ensure!(moved.pointer("/method") == Some(&json!("offline")), "{moved}");
    let digest = |ledger: Ledger<'_>| ledger.host.shell(&format!("cat {} | sha256sum", ledger.image("*")));
    ensure!(
        digest(from)? == digest(to)?,
        "the images differ, or the source was deleted before a healthy start"
    );
    client.shell("blixard vm start ledger")?;
    from.check_found(last_acked_on(to)?)?;
    await_gone(to)
}

/// Sends a signal to the hypervisor of the ledger.
fn signal_qemu(signal: &str) -> String {
    format!("pkill -{signal} --ns 1 --nslist pid -f 'qemu-system.*ledger.sock'")
}

/// Begins a live move that cannot send the guest's memory, because the target's hypervisor is stopped.
fn stall_migration(to: Ledger<'_>) -> anyhow::Result<u64> {
    let id = disturb_copy(to, "--live", &signal_qemu("STOP"))?;
    to.client.await_success("blixard operation list | grep -w migrating")?;
    Ok(id)
}

const ECHO_SERVER: &str = "nc -ll -p 7 -e cat &";

/// Deploys another update rule while the guest's memory is copied.
fn move_during_change_of_settings(to: Ledger<'_>) -> anyhow::Result<()> {
    to.client.await_success("blixard network check")?;
    let id = stall_migration(to)?;
    let spec = json!({ "liveMigration": true, "update": { "minHealthyMs": 1000 } });
    deploy(to.client, &json!({ "pause": "0.01", "onStart": ECHO_SERVER, "spec": spec }))?;
    to.host.shell(&signal_qemu("CONT"))?;
    to.client.shell(&format!("blixard operation wait {id}"))?;
    let shown = Guest { host: to.client, name: "ledger" }.shown()?;
    ensure!(shown.get("generation") == Some(&json!(2)), "{shown}");
    check_writes(to).map(drop)
}

pub(crate) fn live(context: &mut Context) -> anyhow::Result<()> {
    let [client, source, target] = &cluster(context)?;
    let [from, to] = [source, target].map(|host| Ledger { client, host, name: "ledger" });
    deploy_on(from, json!({ "pause": "0.01", "onStart": ECHO_SERVER }))?;
    from.fill(100)?;
    let shown = Guest { host: client, name: "ledger" }.shown()?;
    let address =
        shown.get("address").and_then(Value::as_str).with_context(|| format!("no address in {shown}"))?;
    let calls =
        format!("(n=0; while echo echoed $((n += 1)); do sleep 0.1; done | nc {address} 7; echo closed) &");
    let caller = Ledger { client, host: client, name: "caller" };
    deploy_on(caller, json!({ "pause": "3600", "sizeMib": 16, "onStart": calls }))?;
    expect_text(&client.shell("blixard vm move ledger --dry-run")?, "would move from n2 to n3, live")?;

    let id = disturb_copy(to, "--live", KILL_MIRROR)?;
    check_aborted([from, to], id, "has failed")?;
    let id = stall_migration(to)?;
    target.shell(&format!("! ip -br link | grep '^bx[0-9a-f].* UP ' && {}", signal_qemu("KILL")))?;
    check_aborted([from, to], id, "has failed")?;
    // The guest is sealed while the only server is frozen.
    let id = stall_migration(to)?;
    client.shell("systemctl kill --signal=STOP --kill-whom=main blixardd")?;
    target.shell(&signal_qemu("CONT"))?;
    source.await_success("journalctl -u blixardd | grep 'had no quorum'")?;
    client.shell("systemctl kill --signal=CONT --kill-whom=main blixardd")?;
    check_aborted([from, to], id, "no quorum")?;

    for [from, to] in [[from, to], [to, from]] {
        client.await_success("blixard network check")?;
        let moved = client.json(&command(to, "--live"))?;
        ensure!(moved.pointer("/hypervisorDowntimeMs").is_some_and(Value::is_u64), "{moved}");
        check_writes(to)?;
        caller.next_number("echoed")?;
        await_gone(from)?;
    }
    move_during_change_of_settings(to)?;
    caller.next_number("echoed")?;
    await_gone(from)?;
    let boots = Guest { host: target, name: "ledger" }.boots()?;
    ensure!(boots.is_empty(), "the guest has booted again: {boots:?}");
    let console = Guest { host: client, name: "caller" }.console()?;
    let echoed = console.lines().filter_map(|line| line.split_once("echoed ")?.1.trim().parse::<u64>().ok());
    ensure!(
        echoed.zip(1..).all(|(number, expected)| number == expected) && !console.contains("closed"),
        "{console}"
    );

    let acked = to.next_acked()?;
    target.shell(&signal_qemu("KILL"))?;
    Guest { host: target, name: "ledger" }.await_boot_after(0)?;
    to.check_found(acked)?;
    move_to_another_build(from)
}

/// Changes the runner on a host where the guest has run, as if another builder had made it.
const OTHER_BUILD: &str = r#"
for runner in /nix/store/*/bin/microvm-run; do
    path=${runner%/bin/*}
    touch "$path/other-build"
    references=$(nix-store --query --references "$path")
    printf '%s\n' "$path" "" "$(echo $references | wc -w)" $references | nix-store --register-validity --reregister
done"#;

fn move_to_another_build(to: Ledger<'_>) -> anyhow::Result<()> {
    const REASON: &str = "n3 and n2 have different builds of its closure";
    to.host.shell(OTHER_BUILD)?;
    expect_failure(to.client, &command(to, "--live"), 8, REASON)?;
    await_gone(to)?;
    let printed = to.client.shell(&format!("blixard {} 2>&1", command(to, "")))?;
    ensure!(printed.contains("with a restart") && printed.contains(REASON), "{printed}");
    check_writes(to).map(drop)
}

pub(crate) fn drain(context: &mut Context) -> anyhow::Result<()> {
    let [client, source, target] = &cluster(context)?;
    let on = |host, name| Ledger { client, host, name };
    for (name, policy) in
        [("idle", "auto"), ("deleted", "auto"), ("ledger", "auto"), ("cold", "restart"), ("fixed", "never")]
    {
        deploy_on(on(source, name), json!({ "sizeMib": 128, "spec": { "placement": { "move": policy } } }))?;
        match name {
            "idle" => client.shell("blixard vm stop idle")?,
            "deleted" => client.shell("blixard vm delete deleted --confirm")?,
            _ => String::new(),
        };
    }
    expect_failure(client, "node drain n2", 8, "--move-volumes")?;
    target.shell("! ls /var/lib/blixard/vms/default/*/*.img")?;
    let planned = client.shell("blixard node drain n2 --move-volumes --dry-run")?;
    for words in [
        "ledger would move from n2 to n3, live",
        "cold would move from n2 to n3, with a restart",
        "fixed would stay",
    ] {
        ensure!(planned.contains(words), "{planned}");
    }
    let acked = on(source, "cold").next_acked()?;
    // The drain goes on under a new daemon of the leader.
    client.shell(&format!(
        "blixard node drain n2 --move-volumes --no-wait; until blixard operation list | grep -w stopping; do sleep 0.05; done; {KILL_DAEMON}"
    ))?;
    client.await_success("blixard node list")?;
    expect_failure(client, "node drain n2 --move-volumes", 8, "placement.move")?;
    on(target, "cold").check_found(acked)?;
    check_writes(on(target, "ledger"))?;
    ensure!(Guest { host: target, name: "ledger" }.boots()?.is_empty(), "the ledger has not moved live");
    for name in ["idle", "deleted"] {
        let [old, new] =
            [source, target].map(|host| ledger::records(host, &on(host, name).image("second")).ok());
        ensure!(old == new && new > Some(0), "{name} had {old:?} records, and has {new:?}");
    }
    client.shell("blixard vm delete fixed --volumes --confirm; blixard node drain n2 --move-volumes; blixard node remove n2")?;
    client.shell("blixard vm start idle")?;
    check_writes(on(target, "idle")).map(drop)
}

pub(crate) fn difficult(context: &mut Context) -> anyhow::Result<()> {
    let [client, source, target] = &cluster(context)?;
    let [from, to] = [source, target].map(|host| Ledger { client, host, name: "ledger" });
    source.shell(r"printf '[transfer]\nsend_bytes_per_s = 8000000\n' >> /etc/blixard/blixardd.toml; systemctl restart blixardd")?;
    let busy = "yes | head -c 8000000 > /pattern; while cp /pattern /copy; do :; done &";
    deploy_on(from, json!({ "sizeMib": 128, "pause": "1", "onStart": busy }))?;
    client.json(&command(to, "--live"))?;
    source.shell("journalctl -u blixardd | grep 'allowing a longer pause'")?;
    check_writes(to)?;

    client.shell(
        "blixard vm delete ledger --volumes --confirm; sed -i 's/-qmp [^ ]*//' fixtures/ledger/flake.nix",
    )?;
    let [from, to] = [from, to].map(|ledger| Ledger { name: "plain", ..ledger });
    deploy_on(from, json!({ "sizeMib": 128, "spec": { "liveMigration": false } }))?;
    let acked = from.next_acked()?;
    expect_failure(client, "vm move plain", 8, "another move stops it")?;
    client.shell("blixard node drain n2 --move-volumes --dry-run | grep 'while stopped; downtime: the whole copy of up to 144'")?;
    client.shell("blixard node drain n2 --move-volumes")?;
    to.check_found(acked).map(drop)
}
