import json


def checkout(machine, directory):
    machine.succeed(f"mkdir {directory} && cp -L /etc/infra/flake.nix {directory}/ && nix flake lock {directory}")


def main_process():
    return server.succeed("systemctl show --value --property=MainPID blixard-vm-default-hello-run.service")


server.wait_for_unit("blixardd.service")
laptop.wait_for_open_port(22, "server")

laptop.succeed("mkdir -p /root/.ssh && ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519")
key = laptop.succeed("cat /root/.ssh/id_ed25519.pub")
laptop.succeed("ssh-keyscan -t ed25519 server > /root/.ssh/known_hosts")
for user, groups in [("alice", "--groups blixard"), ("guest", "")]:
    server.succeed(f"useradd --create-home --password '*' {groups} {user} && mkdir ~{user}/.ssh")
    server.succeed(f"echo '{key.strip()}' > ~{user}/.ssh/authorized_keys")

with subtest("the laptop has no daemon"):
    assert laptop.execute("blixard status")[0] == 3

with subtest("a context needs no setup on the server"):
    laptop.succeed("blixard context add prod ssh://alice@server")
    laptop.succeed("blixard --context prod status")
    laptop.succeed("BLIXARD_CONTEXT=prod blixard node show server")
    laptop.succeed("blixard context use prod")

with subtest("an account outside the group blixard is refused"):
    laptop.succeed("blixard context add outsider ssh://guest@server")
    assert laptop.execute("blixard --context outsider status")[0] == 4

with subtest("a flake on the laptop is deployed"):
    checkout(laptop, "/root/infra")
    laptop.succeed("blixard deploy /root/infra", timeout=1200)
    assert json.loads(laptop.succeed("blixard vm show hello -o json"))["status"] == "healthy"

with subtest("vm exec and logs work through the context"):
    assert laptop.succeed("echo hello | blixard vm exec hello -- tr a-z A-Z") == "HELLO\n"
    assert laptop.execute("blixard vm exec hello -- sh -c 'exit 42' </dev/null")[0] == 42
    laptop.wait_until_succeeds("blixard vm logs hello | grep '<<< Welcome to'", timeout=600)

with subtest("a copy of the named flake on another machine deploys the same VM"):
    before = main_process()
    checkout(server, "/root/elsewhere")
    server.succeed("blixard deploy /root/elsewhere", timeout=1200)
    assert main_process() == before

with subtest("a flake with another name cannot replace the VM"):
    checkout(laptop, "/root/other")
    laptop.succeed("sed -i 's/name = \"infra\"/name = \"other\"/' /root/other/flake.nix")
    status, output = laptop.execute("blixard deploy /root/other 2>&1", timeout=1200)
    assert status == 6 and "--take-over" in output, output

with subtest("the laptop would prune a VM that the server deployed last"):
    laptop.succeed("sed -i 's/{ hello = /{ renamed = /' /root/infra/flake.nix")
    assert "default/hello" in laptop.succeed("blixard deploy /root/infra --prune --dry-run 2>&1", timeout=1200)
