import json


def deploy(version):
    machine.succeed(f"mkdir -p /root/infra && cp -fL /etc/{version}/flake.nix /root/infra/ && nix flake lock /root/infra")
    return machine.execute("blixard deploy /root/infra", timeout=1800)[0]


def generation():
    return json.loads(machine.succeed("blixard vm show -o json app"))["runningGeneration"]


machine.wait_for_unit("blixardd.service")

with subtest("the first deployment creates generation 1"):
    assert deploy("one") == 0
    assert generation() == 1

with subtest("an unchanged flake creates no generation"):
    assert deploy("one") == 0
    assert generation() == 1

with subtest("a changed guest creates generation 2"):
    assert deploy("two") == 0
    assert generation() == 2

with subtest("an unhealthy generation fails the deployment and is rolled back"):
    assert deploy("three") != 0
    assert generation() == 2

with subtest("a restarted daemon adopts the running guest"):
    unit = "blixard-vm-default-app-run.service"
    before = machine.succeed(f"systemctl show --value --property=MainPID {unit}")
    machine.succeed("systemctl restart blixardd.service")
    machine.succeed("blixard status")
    assert machine.succeed(f"systemctl show --value --property=MainPID {unit}") == before

with subtest("failover is paused and resumed without a restart of the guest"):
    assert machine.succeed("blixard cluster failover pause").startswith("failover paused")
    assert json.loads(machine.succeed("blixard status -o json"))["failover"]["pausedByOperator"]
    assert machine.succeed("blixard cluster failover resume").startswith("failover resumed")
    assert not json.loads(machine.succeed("blixard status -o json"))["failover"]["paused"]
    assert machine.succeed(f"systemctl show --value --property=MainPID {unit}") == before
