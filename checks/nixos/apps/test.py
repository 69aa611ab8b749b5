import shlex

PAGE = "curl --fail localhost:8080 | grep served"


def in_guest(script):
    return machine.succeed(f"blixard vm exec -n app -- sh -ec {shlex.quote(script)}")


def await_problem(text, timeout=180):
    machine.wait_until_succeeds(f"blixard status | grep {shlex.quote(text)}", timeout=timeout)


machine.wait_for_unit("blixardd.service")
machine.succeed("mkdir /root/infra && cp -L /etc/infra/flake.nix /root/infra/ && nix flake lock /root/infra")
machine.succeed("printf swordfish | blixard secret set token")

with subtest("the first request succeeds, and a port on loopback is a warning"):
    output = machine.succeed("blixard deploy /root/infra 2>&1", timeout=1200)
    machine.succeed(PAGE)
    assert "port 81 does not answer: the guest listens only on 127.0.0.1" in output, output

with subtest("an edit is activated without a reboot, and adds only the top image"):
    boot = in_guest("cat /proc/sys/kernel/random/boot_id")
    machine.succeed("sed -i s/guest.nix/edited.nix/ /root/infra/flake.nix && blixard deploy /root/infra", timeout=1200)
    assert in_guest("cat /etc/edited /proc/sys/kernel/random/boot_id") == "edited" + boot
    assert in_guest("grep -c ' erofs ' /proc/mounts").strip() == "4"

with subtest("only its owner reads a secret's file"):
    assert in_guest("runuser -u app -- cat /etc/app*files/token") == "swordfish"
    in_guest("! runuser -u nginx -- cat /etc/app*files/token")

with subtest("a failed job, a crash loop and a filling root file system take no traffic"):
    in_guest("systemd-run --unit=job false; systemd-run --unit=worker -p Restart=always -p RestartSec=5 false")
    in_guest("mkdir -p /opt/uploads; fallocate -l $(($(df --output=size / | tail -n 1) * 4 / 5))K /opt/uploads/file")
    await_problem("root file system.*/opt/uploads has")
    in_guest("rm /opt/uploads/file")
    await_problem("has a problem: unit job.service is failed, unit worker.service is in a crash loop; port 81")
    machine.succeed(PAGE)

with subtest("a failed first boot names the last generation that has booted"):
    in_guest("touch /var/lib/broken")
    machine.succeed("blixard vm restart --no-wait app")
    await_problem("in the first boot of generation 2", timeout=1200)
    assert "generation 1 is the last that has booted" in machine.execute("blixard status")[1]
    in_guest("rm /var/lib/broken; systemctl reset-failed; systemctl restart nginx")

with subtest("a dynamic user's directory and a home on a volume have survived that restart"):
    machine.wait_until_succeeds(PAGE, timeout=600)
    assert in_guest("cat /var/lib/dynamic/boots /srv/app/boots").split() == ["boot"] * 4
    assert in_guest("cat /etc/edited") == "edited"
