//! `vm exec`, `vm cp` and `vm forward`, from a node that is not the VM's host.
//!
//! The VM is a runner that only runs the agent, so nothing boots. `guest_health` covers a real guest.

use anyhow::ensure;

use super::cluster::{Kind, LIMIT, bootstrap_config, join};
use super::{Context, Needs, Scenario};
use crate::host::Host;
use crate::wait::{self, Seen};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "guest_access",
    shows: "exec, cp and forward work from another node; a copy that loses its daemon leaves no partial file",
    needs: Needs::Blixard,
    run,
};

/// `box` runs the agent and an echo server on port 7001. `bare` has no agent.
const FLAKE: &str = r#"{
  outputs = { self }:
    let
      runner = name: script: spec:
        let
          blixard = {
            schema = 1;
            resources = { vcpus = 1; memoryMib = 128; overheadMib = 16; };
            health.activeForMs = 0;
          } // spec;
        in
        derivation {
          name = "microvm-${name}";
          system = "x86_64-linux";
          builder = "/bin/sh";
          args = [ "-euc" ''
            export PATH=/usr/bin:/bin
            mkdir -p $out/bin $out/share/blixard
            printf '#!/bin/sh\nexport PATH=/usr/bin:/bin\n%s\n' "$script" > $out/bin/microvm-run
            chmod 755 $out/bin/microvm-run
            printf '%s\n' "$spec" > $out/share/blixard/spec.json
          '' ];
          inherit script;
          spec = builtins.toJSON blixard;
        } // { inherit blixard; };
    in {
      microvms.box = runner "box" ''
        pwd > /tmp/state-dir
        socat -t 30 TCP-LISTEN:7001,bind=127.0.0.1,reuseaddr,fork PIPE &
        exec /usr/local/bin/blixard-guest --socket agent.sock --no-systemd
      '' { agent.transport = "serial"; };
      microvms.checked = runner "checked" ''
        touch /tmp/ok
        exec /usr/local/bin/blixard-guest --socket agent.sock --no-systemd
      '' {
        agent.transport = "serial";
        health = { activeForMs = 0; restartAfterMs = "2s"; checks = [ { kind = "command"; argv = [ "test" "-e" "/tmp/ok" ]; } ]; };
      };
      microvms.bare = runner "bare" "exec sleep infinity" { };
    };
}
"#;

fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [caller, host] = context.test_cluster(2)?.hosts() else { anyhow::bail!("expected two hosts") };
    caller.install_blixard_with(&binaries, &bootstrap_config(caller, Kind::Builds))?;
    caller.run_ok(&["blixard", "cluster", "init"])?;
    join(host, &binaries, caller, Kind::Host)?;
    caller.write("/root/access/flake.nix", FLAKE, 0o644)?;
    caller.run_ok(&["blixard", "deploy", "/root/access"])?;
    // A new host listens for other nodes only after it has received the node directory.
    let dir = await_success(caller, "blixard vm exec box -- cat /tmp/state-dir")?;
    let dir = dir.trim();

    exec_passes_streams_and_exit_code(caller)?;
    exec_on_terminal(caller)?;
    copies_keep_content(caller, dir)?;
    forward_reaches_guest_port(caller)?;
    let error = caller.run(&["blixard", "vm", "exec", "bare", "--", "true"])?.refused()?;
    ensure!(error.contains("agent") && error.contains("hint:"), "{error}");
    failing_command_check_restarts_vm(caller)?;
    killed_daemon_leaves_no_partial_copy(caller, host, dir)
}

/// The runner creates the file that the check looks for, so only a restart brings it back.
fn failing_command_check_restarts_vm(caller: &Host) -> anyhow::Result<()> {
    caller.shell("blixard vm exec -n checked -- rm /tmp/ok")?;
    await_success(caller, "blixard events --after 0 | grep 'command test failed: exited with status 1'")?;
    await_success(caller, "blixard vm exec -n checked -- test -e /tmp/ok").map(drop)
}

fn expect_output(host: &Host, script: &str, expected: &str) -> anyhow::Result<()> {
    let output = host.shell(script)?;
    ensure!(output == expected, "`{script}` printed {output:?} instead of {expected:?}");
    Ok(())
}

fn await_success(host: &Host, script: &str) -> anyhow::Result<String> {
    wait::until(&format!("`{script}` to succeed"), LIMIT, || {
        Ok(host.shell(script).map_or_else(|error| Seen::Instead(format!("{error:#}")), Seen::Done))
    })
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

        head -c 20000000 /dev/urandom > large
        blixard vm cp large box:{dir}/large-copy
        test "$(blixard vm exec box -- sh -c 'sha256sum < {dir}/large-copy')" = "$(sha256sum < large)"
        blixard vm cp box:{dir}/large-copy .
        test "$(sha256sum < large-copy)" = "$(sha256sum < large)""#
    ))?;
    let error = caller.run(&["blixard", "vm", "cp", "box:/missing", "/root/missing"])?.refused()?;
    ensure!(error.contains("/missing"), "{error}");
    caller.shell("test ! -e /root/missing").map(drop)
}

fn forward_reaches_guest_port(caller: &Host) -> anyhow::Result<()> {
    expect_output(caller, "echo ping | blixard vm forward box 7001 --stdio", "ping\n")?;
    caller.shell("systemd-run -p StandardOutput=file:/root/address blixard vm forward box 0:7001")?;
    let address = await_success(caller, "grep '^127.0.0.1:' /root/address")?;
    for word in ["first", "second"] {
        let script = format!("echo {word} | socat -t 30 - TCP:{}", address.trim());
        expect_output(caller, &script, &format!("{word}\n"))?;
    }
    let error = caller.run(&["blixard", "vm", "forward", "box", "7002", "--stdio"])?.refused()?;
    ensure!(error.contains("7002"), "{error}");
    Ok(())
}

fn killed_daemon_leaves_no_partial_copy(caller: &Host, host: &Host, dir: &str) -> anyhow::Result<()> {
    // The sources are sparse, and too large to be copied before the daemon is killed.
    let prepare = |dir: &str| format!("mkdir {dir}/target && truncate -s 8G {dir}/huge");
    caller.shell(&prepare("/root"))?;
    caller.run_ok(&["blixard", "vm", "exec", "box", "--", "sh", "-c", &prepare(dir)])?;
    let upload =
        (format!("/root/huge box:{dir}/target"), format!("blixard vm exec box -- ls -A {dir}/target"));
    let download = (format!("box:{dir}/huge /root/target"), "ls -A /root/target".to_owned());
    for (paths, list_target) in [upload, download] {
        caller.shell(&format!(
            "rm -f /root/code; systemd-run sh -c 'blixard vm cp {paths} || echo failed > /root/code'"
        ))?;
        await_success(caller, &format!("entries=$({list_target}); test -n \"$entries\""))?;
        host.run_ok(&["systemctl", "kill", "--signal=KILL", "--kill-whom=main", "blixardd"])?;
        await_success(caller, "grep failed /root/code")?;
        await_success(caller, "blixard vm exec box -- true")?;
        await_success(caller, &format!("entries=$({list_target}); test -z \"$entries\""))?;
    }
    Ok(())
}
