import json
import shlex

# A service that fails at each start has shown that by then.
SETTLE_SECONDS = 20
PORT_SECONDS = 120
BOOT_SECONDS = 3600


def running_services() -> list:
    vms = json.loads(machine.succeed("blixard vm list --json"))["vms"]
    return [vm for vm in vms if vm["desired"] == "running" and vm["spec"].get("kind") != "task"]


def check_problems() -> None:
    problems = json.loads(machine.succeed("blixard status --json"))["problems"]
    found = [f"{problem['vm']} {problem['summary']}" for problem in problems if problem["vm"]]
    assert not found, "\n".join(found)


def check_port(vm: dict, port: dict) -> None:
    connect = f"timeout 5 bash -c ': </dev/tcp/{vm['address']}/{port['port']}' 2>/dev/null"
    wait = f"until {connect}; do sleep 1; done"
    status, _ = machine.execute(f"timeout {PORT_SECONDS} bash -c {shlex.quote(wait)}")
    if status != 0:
        _, listeners = machine.execute(f"blixard vm exec --no-stdin {vm['vm']} -- ss --listening --tcp --numeric")
        raise AssertionError(
            f"{vm['vm']}: port {port['port']} does not answer; its service must run and listen on 0.0.0.0:\n{listeners}"
        )


def check_vms() -> None:
    for vm in running_services():
        for port in vm["ports"]:
            if port["protocol"] == "tcp":
                check_port(vm, port)
    machine.succeed(f"sleep {SETTLE_SECONDS}")
    check_problems()


def run_blixard(arguments: str) -> None:
    status, output = machine.execute(f"blixard {arguments} 2>&1", timeout=BOOT_SECONDS)
    print(output)
    assert status == 0, f"`blixard {arguments}` failed:\n{output}"


machine.wait_for_unit("blixardd.service")
for secret in machine.succeed("find /etc/test-secrets/ -type l -printf '%P\\n'").splitlines():
    machine.succeed(f"blixard secret set {shlex.quote(secret)} </etc/test-secrets/{shlex.quote(secret)}")

with subtest("the VMs are deployed, and their ports answer"):
    machine.succeed("cp --recursive --dereference /etc/flake /root/flake")
    run_blixard("deploy /root/flake")
    check_vms()

with subtest("they work after a restart"):
    names = sorted({vm.get("group", vm["vm"]) for vm in running_services()})
    if names:
        run_blixard(f"vm restart {shlex.join(names)}")
    check_vms()
