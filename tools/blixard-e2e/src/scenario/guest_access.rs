//! `vm exec`, `vm cp` and `vm forward`, from a node that is not the VM's host.
//!
//! The VMs are runners that only run the agent, so nothing boots. `guest_health` covers a real guest.

use anyhow::{Context as _, ensure};
use blixard_model::lease_watchdog::{WATCHDOG_STATUS, WatchdogStatus};

use super::Context;
use super::cluster::{Kind, LIMIT, init, join, text};
use super::guest::Guest;
use crate::expect_texts;
use crate::host::Host;
use crate::runners::{self, Runner};
use crate::wait::{self, Seen};

/// Runs the agent and an echo server on port 7001.
const BOX: Runner<'_> = Runner {
    script: "
        pwd > /tmp/state-dir
        socat -t 30 TCP-LISTEN:7001,bind=127.0.0.1,reuseaddr,fork PIPE &
        exec /usr/local/bin/blixard-guest --socket agent.sock --no-systemd",
    ..Runner::agent("box")
};

/// Is restarted when `/tmp/ok` is missing.
const CHECKED: Runner<'_> = Runner {
    script: "touch /tmp/ok; exec /usr/local/bin/blixard-guest --socket agent.sock --no-systemd",
    spec: r#"
        agent.transport = "serial";
        health = {
          activeForMs = 0;
          restartAfterMs = "2s";
          checks = [ { kind = "command"; argv = [ "test" "-e" "/tmp/ok" ]; } ];
        };"#,
    ..Runner::agent("checked")
};

const HUNG: &str = "hung-agent";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [caller, host, spare] = &context.hosts()?;
    init(caller, &binaries, Kind::Builds, "")?;
    join(host, &binaries, caller, Kind::Host)?;
    runners::deploy(caller, &[BOX, CHECKED, Runner::agent(HUNG), Runner::sleeper("bare")])?;
    let dir = caller.shell("blixard vm exec box -- cat /tmp/state-dir")?;
    let dir = dir.trim();

    exec_passes_streams_and_exit_code(caller)?;
    exec_on_terminal(caller)?;
    exec_ends_with_its_command(caller)?;
    interrupted_exec_cleans_up(caller)?;
    copies_keep_content(caller, dir)?;
    forward_reaches_guest_port(caller)?;
    let error = caller.run(&["blixard", "vm", "exec", "bare", "--", "true"])?.refused()?;
    ensure!(error.contains("agent") && error.contains("hint:"), "{error}");
    failing_command_check_restarts_vm(caller)?;
    killed_daemon_leaves_no_partial_copy(Guest { host: caller, name: BOX.name }, host, dir)?;
    // A cluster's only host holds no lease that could expire.
    join(spare, &binaries, caller, Kind::Host)?;
    hung_agent_affects_only_its_vm(caller, host)
}

fn hung_agent_affects_only_its_vm(caller: &Host, host: &Host) -> anyhow::Result<()> {
    let names = [HUNG, BOX.name, CHECKED.name];
    let [hung, others @ ..] = names.map(|name| Guest { host: caller, name });
    let main_pids = || -> anyhow::Result<Vec<u32>> {
        let main_pid =
            |name| Guest { host, name }.main_pid()?.with_context(|| format!("{name} does not run"));
        names.into_iter().map(main_pid).collect()
    };
    let lease = || -> anyhow::Result<WatchdogStatus> {
        Ok(host.await_success(&format!("grep ' until ' {WATCHDOG_STATUS}"))?.parse()?)
    };
    let lease_before = lease()?;
    for name in names {
        Guest { host: caller, name }.await_status("healthy")?;
    }
    let pids_before = main_pids()?;

    // These VMs share the host's process IDs, and the agent is the parent of its commands.
    let agent = caller.shell(&format!("blixard vm exec {HUNG} -- sh -c 'echo $PPID'"))?;
    let agent = agent.trim();
    expect_output(host, &format!("cat /proc/{agent}/comm"), "blixard-guest\n")?;
    host.run_ok(&["kill", "-STOP", agent])?;
    let shown = wait::until(&format!("{HUNG} to be unhealthy"), LIMIT, || {
        expect_output(caller, "blixard vm exec box -- echo alive", "alive\n")?;
        for other in others {
            let shown = other.shown()?;
            ensure!(text(&shown, "status") == "healthy", "the hung agent affects another VM: {shown}");
        }
        let shown = hung.shown()?;
        Ok(if text(&shown, "status") == "unhealthy" {
            Seen::Done(shown)
        } else {
            Seen::Instead(shown.to_string())
        })
    })?;
    ensure!(text(&shown, "reason").contains("guest agent"), "{shown}");
    let lease_after = lease()?;
    ensure!(
        lease_after.lease == lease_before.lease && lease_after.until != lease_before.until,
        "the lease was not renewed: {lease_before}, then {lease_after}"
    );

    host.run_ok(&["kill", "-CONT", agent])?;
    hung.await_status("healthy")?;
    caller.run_ok(&["blixard", "vm", "exec", HUNG, "--", "true"])?;
    let pids_after = main_pids()?;
    ensure!(
        pids_after == pids_before,
        "one of {names:?} was restarted: {pids_before:?}, then {pids_after:?}"
    );
    Ok(())
}

/// The runner creates the file that the check looks for, so only a restart brings it back.
fn failing_command_check_restarts_vm(caller: &Host) -> anyhow::Result<()> {
    caller.shell("blixard vm exec -n checked -- rm /tmp/ok")?;
    caller.await_success("blixard events --after 0 | grep 'command test failed: exited with status 1'")?;
    caller.await_success("blixard vm exec -n checked -- test -e /tmp/ok").map(drop)
}

fn expect_output(host: &Host, script: &str, expected: &str) -> anyhow::Result<()> {
    let output = host.shell(script)?;
    ensure!(output == expected, "`{script}` printed {output:?} instead of {expected:?}");
    Ok(())
}

fn exec_passes_streams_and_exit_code(caller: &Host) -> anyhow::Result<()> {
    let ran =
        caller.run(&["blixard", "vm", "exec", "box", "--", "sh", "-c", "echo out; echo err >&2; exit 42"])?;
    ensure!(
        (ran.status.code(), ran.stdout.as_str(), ran.stderr.as_str()) == (Some(42), "out\n", "err\n"),
        ran.unexpected("did not pass on the output and the exit code")
    );
    expect_output(caller, "blixard vm exec box -- sh -c 'kill -9 $$' || echo $?", "137\n")?;
    expect_output(caller, "blixard vm exec box -- no-such-program || echo $?", "127\n")?;
    caller.shell(
        "head -c 3000000 /dev/urandom > /root/input; blixard vm exec box -- cat < /root/input | cmp - /root/input",
    )?;
    expect_output(caller, "echo kept | { blixard vm exec -n box -- wc -c; cat; }", "0\nkept\n")?;
    // The FIFO is open for writing too, so reading it blocks indefinitely.
    caller.shell("mkfifo /root/idle; blixard vm exec box -- true <> /root/idle").map(drop)
}

fn exec_on_terminal(caller: &Host) -> anyhow::Result<()> {
    // The guest prints its size, and waits until the caller's terminal has been resized.
    let script = r#"
        stty rows 31 cols 101
        before=$(stty -g)
        (until grep -qs '31 101' /root/typescript; do sleep 0.1; done; stty -F /dev/tty rows 40 cols 120) &
        blixard vm exec -t box -- sh -c 'stty size; until [ "$(stty size)" = "40 120" ]; do sleep 0.1; done; exit 7'
        echo "exit code $?"
        [ "$(stty -g)" = "$before" ] && echo restored
        blixard vm exec box -- printf 'a\033]0;title\007b\n'
    "#;
    caller.write("/root/terminal.sh", script, 0o644)?;
    let screen = caller.shell("script -qfec 'bash /root/terminal.sh' /root/typescript <> /root/idle")?;
    let lines: Vec<&str> = screen.lines().map(str::trim).collect();
    ensure!(lines == ["31 101", "exit code 7", "restored", "ab"], "{screen:?}");
    Ok(())
}

fn exec_ends_with_its_command(caller: &Host) -> anyhow::Result<()> {
    ["", "-t"].iter().try_for_each(|flag| {
        let script = "trap \"\" HUP; sleep 600 & seq 50000";
        expect_output(
            caller,
            &format!("timeout 60 blixard vm exec -n {flag} box -- sh -c '{script}' | wc -l"),
            "50000\n",
        )
    })
}

/// The command's trap writes to its output first. Its child ignores every signal but `SIGKILL`.
fn interrupted_exec_cleans_up(caller: &Host) -> anyhow::Result<()> {
    let script = r#"trap "echo ending; rm /tmp/lock$0; exit" TERM HUP
        (trap "" TERM HUP; exec sleep 600) & echo $! > /tmp/child$0; touch /tmp/lock$0; wait"#;
    let in_guest = |test: &str| caller.await_success(&format!("blixard vm exec -n box -- sh -c '{test}'"));
    for flag in ["", "-t"] {
        let exec = format!("blixard vm exec -n {flag} box -- sh -c '{script}' x{flag}");
        caller.write("/root/exec.sh", format!("exec {exec}"), 0o644)?;
        caller.shell("systemd-run --quiet --collect --unit=test-exec bash /root/exec.sh")?;
        in_guest(&format!("test -e /tmp/lockx{flag}"))?;
        caller.shell("systemctl stop test-exec")?;
        in_guest(&format!("test ! -e /tmp/lockx{flag}"))?;
    }
    in_guest("for child in /tmp/childx /tmp/childx-t; do ! kill -0 $(cat $child) || exit; done").map(drop)
}

fn copies_keep_content(caller: &Host, dir: &str) -> anyhow::Result<()> {
    caller.shell(&format!(
        r#"cd /root
        mkdir -p tree/sub/empty
        echo text > 'tree/sub/a file'
        install -m 755 /dev/null tree/program
        ln -s sub tree/link
        blixard vm cp tree box:{dir}
        blixard vm cp box:{dir}/tree tree-copy
        diff -r --no-dereference tree tree-copy
        test -x tree-copy/program

        mkfifo tree/pipe
        truncate -s 1T tree/sparse
        echo end >> tree/sparse
        blixard vm cp tree box:{dir}/odd 2>&1 | grep 'skipped /root/tree/pipe'
        blixard vm cp box:{dir}/odd odd
        test "$(tail -c 4 odd/sparse) $(du -m odd/sparse | cut -f 1)" = "end 1"
        mknod null c 1 3
        blixard vm cp 'box:{dir}/odd/sub/a file' null
        test -c null
        for stream in - /dev/stdout; do blixard vm cp 'box:{dir}/odd/sub/a file' $stream >> both; done
        test "$(cat both)" = "$(printf 'text\ntext')"

        blixard vm exec -n box -- chmod 0 {dir}/odd/program
        status=0
        blixard vm cp box:{dir}/odd partial 2> warnings || status=$?
        test $status = 8
        grep odd/program warnings
        test -s 'partial/sub/a file'

        head -c 20000000 /dev/urandom > large
        blixard vm cp large box:{dir}/large-copy
        test "$(blixard vm exec box -- sh -c 'sha256sum < {dir}/large-copy')" = "$(sha256sum < large)"
        blixard vm cp box:{dir}/large-copy .
        test "$(sha256sum < large-copy)" = "$(sha256sum < large)""#
    ))?;
    caller.run(&["blixard", "vm", "cp", "box:/missing", "/root/missing"])?.refused_with("/missing")?;
    caller.shell("test ! -e /root/missing").map(drop)
}

fn forward_reaches_guest_port(caller: &Host) -> anyhow::Result<()> {
    expect_output(caller, "echo ping | blixard vm forward box 7001 --stdio", "ping\n")?;
    caller.shell("systemd-run -p StandardOutput=file:/root/address blixard vm forward box 0:7001")?;
    let address = caller.await_success("grep '^127.0.0.1:' /root/address")?;
    for word in ["first", "second"] {
        let script = format!("echo {word} | socat -t 30 - TCP:{}", address.trim());
        expect_output(caller, &script, &format!("{word}\n"))?;
    }
    caller.run(&["blixard", "vm", "forward", "box", "7002", "--stdio"])?.refused_with("7002")
}

/// Kills the daemon of `host` during a copy in each direction. `dir` is a writable directory in the guest.
pub(super) fn killed_daemon_leaves_no_partial_copy(
    guest: Guest<'_>,
    host: &Host,
    dir: &str,
) -> anyhow::Result<()> {
    let Guest { host: caller, name } = guest;
    // Hard links make the sources too large to be copied before the daemon is killed.
    let prepare = |dir: &str| {
        format!(
            "cd {dir} && mkdir target huge && dd if=/dev/zero of=huge/file bs=1M count=4 && \
             for i in 0 1 2 3 4 5 6 7 8 9; do cp -al huge half && mv half huge/$i; done"
        )
    };
    caller.shell(&prepare("/root"))?;
    caller.run_ok(&["blixard", "vm", "exec", name, "--", "sh", "-c", &prepare(dir)])?;
    let upload =
        (format!("/root/huge {name}:{dir}/target"), format!("blixard vm exec {name} -- ls -A {dir}/target"));
    let download = (format!("{name}:{dir}/huge /root/target"), "ls -A /root/target".to_owned());
    for (paths, list_target) in [upload, download] {
        caller.shell(&format!(
            "rm -f /root/code; systemd-run sh -c 'blixard vm cp {paths} 2> /root/error || echo failed > /root/code'"
        ))?;
        caller.await_success(&format!("entries=$({list_target}); test -n \"$entries\""))?;
        host.run_ok(&["systemctl", "kill", "--signal=KILL", "--kill-whom=main", "blixardd"])?;
        caller.await_success("grep failed /root/code")?;
        expect_texts(&caller.run_ok(&["cat", "/root/error"])?, &["lost the connection", name])?;
        caller.await_success(&format!("blixard vm exec {name} -- true"))?;
        caller.await_success(&format!("entries=$({list_target}); test -z \"$entries\""))?;
    }
    Ok(())
}
