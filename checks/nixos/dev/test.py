import shlex


def as_alice(script):
    user = "setpriv --reuid=alice --regid=users --init-groups env HOME=/home/alice XDG_RUNTIME_DIR=/run/user/1000"
    return f"{user} bash -lec {shlex.quote('cd ~/app; ' + script)}"


def start():
    machine.succeed("systemd-run --collect --unit=dev -E PATH " + as_alice("exec /etc/dev"))


def await_log(text):
    machine.wait_until_succeeds(as_alice(f"/etc/dev vm logs counter | grep '{text}'"), timeout=300)


def end_with(signal):
    machine.succeed(f"systemctl kill --kill-whom=main --signal={signal} dev")
    machine.wait_until_succeeds("! systemctl is-active dev && ! pgrep --list-name 'blixardd|pasta|passt'", timeout=120)


machine.wait_for_unit("user@1000.service")
machine.succeed("cp -rL --no-preserve=mode /etc/flake /home/alice/app; chown -R alice /home/alice/app")

with subtest("a VM runs without root, and writes to a private directory"):
    start()
    await_log("first, boot 1")
    machine.fail("test -e /srv/data")

with subtest("a saved file is deployed"):
    machine.succeed(as_alice("cp edited.json vms.json"))
    await_log("second, boot 2")

with subtest("Ctrl-C leaves no process, and the next run has the data"):
    end_with("INT")
    start()
    await_log("second, boot 3")

with subtest("SIGKILL leaves no process, and a reset no state"):
    end_with("KILL")
    machine.succeed(as_alice("/etc/dev --reset --confirm"))
    assert machine.succeed("find /home/alice/.local/state/blixard-dev -mindepth 1 -type d") == ""
