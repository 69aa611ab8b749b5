import json

REPLICAS = ["web-0", "web-1"]


def prepare(name):
    machine.succeed(f"mkdir -p /root/infra && cp -fL /etc/{name}/flake.nix /root/infra/ && nix flake lock /root/infra")


def generations():
    return [json.loads(machine.succeed(f"blixard vm show -o json {vm}"))["runningGeneration"] for vm in REPLICAS]


def read(vm, path):
    return machine.wait_until_succeeds(f"blixard vm exec {vm} -- cat {path}", timeout=60).strip()


def run_while_serving(command):
    """Runs a command, and fails if the published port does not answer at any time until it ends."""
    machine.succeed(
        f"{command} >&2 & pid=$!; "
        "while kill -0 $pid 2>/dev/null; do curl -sSf --max-time 30 localhost:8080 >/dev/null; sleep 0.5; done; "
        "wait $pid",
        timeout=2400,
    )


machine.wait_for_unit("blixardd.service")
machine.wait_until_succeeds("printf first | blixard secret set key")

with subtest("scaling restarts no replica"):
    prepare("single")
    machine.succeed("blixard deploy /root/infra", timeout=1200)
    boot = read("web-0", "/proc/sys/kernel/random/boot_id")
    prepare("scaled")
    machine.succeed("blixard deploy /root/infra", timeout=1200)
    assert generations() == [1, 1]
    assert read("web-0", "/proc/sys/kernel/random/boot_id") == boot

with subtest("a cached evaluation keeps the replicas"):
    machine.succeed("blixard deploy /root/infra")
    assert generations() == [1, 1]
    assert read("web-0", "/proc/sys/kernel/random/boot_id") == boot

with subtest("each replica has its own host name and machine ID"):
    assert [read(vm, "/run/credentials/@system/system.hostname") for vm in REPLICAS] == REPLICAS
    assert len({read(vm, "/run/credentials/@system/system.machine_id") for vm in REPLICAS}) == 2

with subtest("the published port answers during a rolling update"):
    prepare("updated")
    run_while_serving("blixard deploy /root/infra")
    assert generations() == [2, 2]

with subtest("the published port answers during a rollback"):
    assert "no deployment of /root/other" in machine.fail("blixard rollback /root/other 2>&1")
    run_while_serving("blixard rollback /root/infra")
    assert generations() == [1, 1]

with subtest("`vm scale` and a new label restart nothing"):
    boot = read("web-0", "/proc/sys/kernel/random/boot_id")
    run_while_serving("blixard vm scale web 1")
    machine.wait_until_succeeds("! blixard vm show web-1", timeout=300)
    prepare("labelled")
    run_while_serving("blixard deploy /root/infra")
    assert machine.succeed("blixard vm list -q -l tier=gold").split() == ["default/web-0"]
    assert read("web-0", "/proc/sys/kernel/random/boot_id") == boot

with subtest("a label with the reserved prefix switches nothing on"):
    assert "is ignored" in machine.succeed("blixard plan /root/infra 2>&1")
    assert "blixard/ipv6" not in machine.succeed("blixard vm show web-0 --json")

with subtest("the only replica serves while it surges to a new secret, and keeps its identity"):
    names = ["system.hostname", "system.machine_id", "blixard.ssh_host_key"]
    kept = [f"/run/credentials/@system/{name}" for name in names]
    identity = [read("web-0", path) for path in kept]
    machine.succeed("printf second | blixard secret set key")
    run_while_serving("blixard deployment wait")
    assert read("web-0", "/run/credentials/@system/key") == "second"
    assert read("web-0", "/proc/sys/kernel/random/boot_id") != boot
    assert [read("web-0", path) for path in kept] == identity
