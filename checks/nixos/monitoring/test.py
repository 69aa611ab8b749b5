import json

METRICS = "http://127.0.0.1:9440"
DASHBOARD = "http://127.0.0.1:7480"


def status(arguments):
    return int(machine.succeed(f"curl -sS -o /dev/null -w '%{{http_code}}' {arguments}"))


def get(path):
    return machine.succeed(f"curl -fsS -H 'Authorization: Bearer token-of-the-test' {METRICS}{path}")


machine.wait_for_unit("blixardd.service")
machine.succeed("mkdir /root/infra && cp -L /etc/infra/flake.nix /root/infra/ && nix flake lock /root/infra")

with subtest("a deployment succeeds while the collector is down"):
    machine.succeed("blixard deploy /root/infra", timeout=1200)
    machine.wait_until_succeeds("journalctl -u blixardd | grep 'cannot export traces'", timeout=60)

with subtest("the metrics and the targets need the token"):
    assert [status(METRICS + path) for path in ["/metrics", "/targets"]] == [401, 401]

with subtest("the metrics show the guest's health, CPU time and memory"):
    lines = [line for line in get("/metrics").splitlines() if 'vm="hello"' in line]
    values = {line.split("{")[0]: float(line.split()[-1]) for line in lines}
    assert values["blixard_vm_healthy"] == 1, values
    assert values["blixard_vm_cpu_seconds_total"] > 0.1, values
    assert values["blixard_vm_memory_bytes"] > 16 * 1024 * 1024, values

with subtest("the guest reports its own memory, and its labels are exported"):
    assert values["blixard_vm_labels"] == 1, values
    machine.wait_until_succeeds("blixard top --json | grep '\"guestMemoryUsedBytes\": [1-9]'", timeout=60)

with subtest("the whole journal can be read"):
    machine.succeed("blixard vm logs hello --journal --priority info")

with subtest("a single node lists itself as a target"):
    targets = [(group["labels"]["instance"], group["targets"]) for group in json.loads(get("/targets"))]
    assert targets == [("machine", ["127.0.0.1:9440"])], targets

with subtest("top shows the guest on its host"):
    machine.succeed("blixard top --once | grep hello | grep machine")

with subtest("the dashboard asks for a token, and shows no VM"):
    page = machine.succeed(f"curl -fsS -H 'Host: blixard.example.org' {DASHBOARD}/login")
    assert 'name="token"' in page, page
    assert "hello" not in machine.succeed(f"curl -sS -H 'Host: blixard.example.org' {DASHBOARD}/vms")

with subtest("the dashboard refuses a foreign Host header"):
    assert status(f"-H 'Host: other.example.org' {DASHBOARD}/login") == 403
