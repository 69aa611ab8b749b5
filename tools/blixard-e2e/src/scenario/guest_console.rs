//! The interactive `vm console`, on a real terminal of a node that is not the VM's host.

use anyhow::ensure;

use super::Context;
use super::cluster::{Kind, LIMIT, start_cluster};
use super::guest::Guest;
use crate::fixture;
use crate::host::Host;
use crate::wait::{self, Seen};

/// `echo` is a script that answers each line. `real` is a QEMU guest with a shell on its serial console.
const FLAKE: &str = r#"{
  outputs = { self }: {
    microvms.real = import ./guest.nix {
      name = "real";
      atBoot = "setsid sh -c 'exec sh <> /dev/ttyS0 >&0 2>&0' &";
    };
    microvms.echo =
      let
        blixard = {
          schema = 1;
          resources = { vcpus = 1; memoryMib = 32; overheadMib = 16; };
          health.activeForMs = 0;
        };
      in
      derivation {
        name = "microvm-echo";
        system = "x86_64-linux";
        builder = "/bin/sh";
        args = [ "-euc" ''
          export PATH=/usr/bin:/bin
          mkdir -p $out/bin $out/share/blixard
          printf '#!/bin/sh\n%s\n' "$script" > $out/bin/microvm-run
          chmod 755 $out/bin/microvm-run
          printf '%s\n' "$spec" > $out/share/blixard/spec.json
        '' ];
        script = ''
          echo booted
          while read -r line; do
            case $line in flood) seq -f %04000g 500 ;; esac
            echo "got $line"
          done
        '';
        spec = builtins.toJSON blixard;
      } // { inherit blixard; };
  };
}
"#;

const SOCKET: &str = "/run/blixard-vms/default/echo/console.sock";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let [caller, host] = &start_cluster(context, [Kind::Builds, Kind::Host])?;

    fixture::write_guests(caller, "/root/console", FLAKE)?;
    caller.run_ok(&["blixard", "deploy", "/root/console"])?;
    // A new host listens for other nodes only after it has received the node directory.
    caller.await_success("blixard vm logs echo | grep booted")?;

    session_survives_daemon_restarts(caller, host)?;
    read_only_forms_follow_the_journal(caller)?;
    stuck_client_does_not_stall_vm(caller, host)?;
    real_guest_runs_command(caller)?;
    vm_without_socket_is_read_only(caller, host)?;
    session_follows_restart_until_stop(caller)
}

/// A command on a pseudo-terminal. It is not a child of a daemon or of the scenario's shell.
struct Terminal<'a> {
    host: &'a Host,
    name: &'a str,
}

impl<'a> Terminal<'a> {
    fn open(host: &'a Host, name: &'a str, arguments: &str) -> anyhow::Result<Self> {
        let script = format!(
            r#"trap : INT; before=$(stty -g); blixard vm console {arguments}; code=$?
            [ "$(stty -g)" = "$before" ] && echo "restored, exit code $code""#
        );
        host.write(&format!("/root/{name}.sh"), script, 0o644)?;
        host.shell(&format!(
            r#"cd /root; mkfifo {name}.keys; touch {name}.screen
            systemd-run --quiet --same-dir --setenv=PATH="$PATH" \
                sh -c "script -qfec 'exec bash {name}.sh' /dev/null <> {name}.keys > {name}.screen""#
        ))?;
        Ok(Self { host, name })
    }

    /// Types `keys`, a format of `printf`.
    fn press(&self, keys: &str) -> anyhow::Result<()> {
        self.host.shell(&format!("printf '{keys}' 1<> /root/{}.keys", self.name)).map(drop)
    }

    /// Waits until the screen has `text` at least `count` times, and returns the screen.
    fn await_count(&self, text: &str, count: usize) -> anyhow::Result<String> {
        wait::until(&format!("{text:?} on the terminal {}", self.name), LIMIT, || {
            let screen = self.host.run_ok(&["cat", &format!("/root/{}.screen", self.name)])?;
            Ok(if screen.matches(text).count() >= count { Seen::Done(screen) } else { Seen::Instead(screen) })
        })
    }

    fn await_text(&self, text: &str) -> anyhow::Result<String> {
        self.await_count(text, 1)
    }

    fn detach(&self) -> anyhow::Result<String> {
        self.press(r"\035")?;
        self.await_text("restored, exit code 0")
    }

    fn interrupt(&self) -> anyhow::Result<String> {
        self.press(r"\003")?;
        self.await_text("restored, exit code 130")
    }
}

fn session_survives_daemon_restarts(caller: &Host, host: &Host) -> anyhow::Result<()> {
    let guest = Guest { host, name: "echo" };
    let before = guest.main_pid()?;
    let terminal = Terminal::open(caller, "restarts", "echo")?;
    terminal.await_text("console of default/echo; press Ctrl-] to detach\r\nbooted")?;
    terminal.press(r"one\003\n")?;
    terminal.await_text("got one\x03")?;
    for (count, node) in [(1, host), (2, caller)] {
        node.run_ok(&["systemctl", "restart", "blixardd"])?;
        terminal.await_count("-- reattached --", count)?;
        terminal.press(&format!(r"after {count}\n"))?;
        terminal.await_text(&format!("got after {count}"))?;
    }
    // Input that arrives together with the detach key is still delivered.
    terminal.press(r"last\n\035")?;
    let screen = terminal.await_text("-- detached from default/echo --\r\nrestored, exit code 0")?;
    ensure!(screen.matches("booted").count() == 1, "output was repeated: {screen:?}");
    ensure!(guest.main_pid()? == before, "the VM was restarted");
    caller.await_success("blixard vm logs echo | grep 'got last'").map(drop)
}

fn read_only_forms_follow_the_journal(caller: &Host) -> anyhow::Result<()> {
    for (name, arguments, expected) in [
        ("flag", "echo --read-only", "got last"),
        ("json", "echo -o json", r#""text":"got last""#),
        ("no-input", "echo < /dev/null", "got last"),
        ("piped", "echo > >(cat)", "got last"),
    ] {
        let terminal = Terminal::open(caller, name, arguments)?;
        terminal.await_text(expected)?;
        let screen = terminal.interrupt()?;
        ensure!(
            screen.starts_with("console of default/echo (read-only); press Ctrl-C to exit"),
            "{screen:?}"
        );
    }
    Ok(())
}

fn stuck_client_does_not_stall_vm(caller: &Host, host: &Host) -> anyhow::Result<()> {
    // With `-u`, socat never reads the socket.
    host.write("/root/flood", "flood\n", 0o644)?;
    let address = format!("UNIX-CONNECT:{SOCKET}");
    host.run_ok(&["systemd-run", "--quiet", "socat", "-u", "OPEN:/root/flood,ignoreeof", &address])?;
    caller.await_success("blixard vm logs -n 1 echo | grep 'got flood'").map(drop)
}

fn real_guest_runs_command(caller: &Host) -> anyhow::Result<()> {
    let terminal = Terminal::open(caller, "real", "real")?;
    terminal.await_text("blixard-guest real generation")?;
    terminal.await_text("# ")?;
    terminal.press(r"echo answer $((6 * 7))\r")?;
    terminal.await_text("answer 42")?;
    terminal.detach().map(drop)
}

/// A VM that an older version started has no socket.
fn vm_without_socket_is_read_only(caller: &Host, host: &Host) -> anyhow::Result<()> {
    host.run_ok(&["rm", "/run/blixard-vms/default/real/console.sock"])?;
    let terminal = Terminal::open(caller, "old", "real")?;
    terminal.await_text("note: cannot attach: VM default/real has no console socket")?;
    terminal.await_text("answer 42")?;
    terminal.interrupt().map(drop)
}

fn session_follows_restart_until_stop(caller: &Host) -> anyhow::Result<()> {
    let terminal = Terminal::open(caller, "stop", "echo")?;
    terminal.await_text("got flood")?;
    caller.run_ok(&["blixard", "vm", "restart", "echo"])?;
    terminal.await_text("-- reattached; the VM has restarted --\r\nbooted")?;
    caller.run_ok(&["blixard", "vm", "stop", "echo"])?;
    terminal.await_text("-- default/echo has stopped --\r\nrestored, exit code 0")?;

    let terminal = Terminal::open(caller, "stopped", "echo")?;
    terminal.await_text("note: cannot attach: VM default/echo is not running")?;
    terminal.await_text("(read-only)").map(drop)
}
