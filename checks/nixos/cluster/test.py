import json


def vm(node):
    return json.loads(node.succeed("blixard vm show -o json hello"))


def main_pid(node, unit):
    return node.succeed(f"systemctl show --value --property=MainPID {unit}")


def create_token():
    return alpha.succeed("blixard cluster token create").strip()


def await_ready_nodes(count):
    alpha.wait_until_succeeds(f"blixard node list -o json | grep -c '\"ready\"' | grep -q {count}", timeout=120)


alpha.wait_for_unit("blixardd.service")

with subtest("a machine joins with a token file"):
    alpha.succeed("blixard cluster init")
    token = create_token()
    beta.succeed(f"install -m 600 /dev/null /run/blixard-token && echo '{token}' > /run/blixard-token")
    beta.succeed("systemctl start blixardd.service")
    await_ready_nodes(2)

with subtest("a revoked token is rejected"):
    token = create_token()
    assert alpha.succeed(f"blixard cluster token revoke '{token}'").endswith(": revoked\n")
    gamma.wait_for_unit("blixardd.service")
    assert "the cluster rejected this node" in gamma.fail(f"blixard cluster join '{token}' 2>&1")

with subtest("a running machine joins with cluster join"):
    assert gamma.succeed(f"blixard cluster join '{create_token()}'").startswith("gamma: joined cluster ")
    await_ready_nodes(3)

with subtest("the token list names the nodes that have joined"):
    tokens = json.loads(alpha.succeed("blixard cluster token list -o json"))["tokens"]
    assert sorted(entry["usedBy"] for entry in tokens if entry["status"] == "used") == ["beta", "gamma"], tokens

with subtest("doctor reaches all servers"):
    gamma.wait_until_succeeds("blixard doctor | grep '^ok  *peers  *3 servers reachable'", timeout=120)

with subtest("a guest is deployed from the first node"):
    alpha.succeed("mkdir /root/infra && cp -L /etc/infra/flake.nix /root/infra/ && nix flake lock /root/infra")
    alpha.succeed("blixard deploy /root/infra", timeout=1200)
    host = next(node for node in [alpha, beta, gamma] if node.name == vm(alpha)["node"])

with subtest("the host keeps a reserve and overcommits, and the guest can return memory"):
    installed = int(host.succeed("grep MemTotal /proc/meminfo").split()[1]) // 1024
    assert f"/{(installed - 1024) * 3 // 2} MiB" in alpha.succeed("blixard node list")
    # The virtio ID of a balloon.
    alpha.succeed("blixard vm exec -n hello -- sh -c 'grep 0x0005 /sys/bus/virtio/devices/*/device'")

with subtest("all nodes report the same host"):
    assert vm(beta)["node"] == vm(gamma)["node"] == host.name

with subtest("a second machine imports the guest's closure"):
    retry(lambda _: len(vm(alpha)["closureOn"]) >= 2)

with subtest("a switch of its host restarts the daemon, but not the guest"):
    unit = "blixard-vm-default-hello-run.service"
    guest, daemon = main_pid(host, unit), main_pid(host, "blixardd.service")
    host.succeed("/run/current-system/specialisation/labelled/bin/switch-to-configuration test")
    assert main_pid(host, "blixardd.service") != daemon
    host.wait_until_succeeds("blixard node list -o json | grep '\"switched\"'", timeout=120)
    assert main_pid(host, unit) == guest

with subtest("rotating the CA restarts neither a daemon nor the guest"):
    authority = json.loads(alpha.succeed("blixard cluster status -o json"))["authority"]
    daemon = main_pid(host, "blixardd.service")
    rotated = json.loads(alpha.succeed("blixard cluster rotate-ca -o json"))
    assert rotated["authority"] != authority and sorted(rotated["nodes"]) == ["alpha", "beta", "gamma"], rotated
    assert (main_pid(host, unit), main_pid(host, "blixardd.service")) == (guest, daemon)

with subtest("the guest fails over when its host crashes"):
    others = [node for node in [alpha, beta, gamma] if node is not host]
    host.crash()
    others[0].wait_until_succeeds(
        f"blixard vm show -o json hello | grep -q '\"healthy\"' && ! blixard vm show -o json hello | grep -q '\"node\": *\"{host.name}\"'",
        timeout=600,
    )

with subtest("vm stop --force stops the guest"):
    host = next(node for node in others if node.name == vm(others[0])["node"])
    assert others[0].succeed("blixard vm stop --force hello") == "default/hello: stopped\n"
    host.fail(f"systemctl is-active {unit}")

with subtest("a node rejoins after a recovery, and keeps its ID"):
    survivor, returning = others
    show = f"blixard node show -o json {returning.name}"
    node_id = json.loads(survivor.succeed(show))["nodeId"]
    for node in others:
        node.succeed("systemctl stop blixardd.service")
    survivor.succeed("blixardd recover --confirm && systemctl start blixardd.service")
    token = survivor.wait_until_succeeds(f"blixard cluster token create --node {returning.name}", timeout=120).strip()
    returning.succeed(f"blixardd rejoin '{token}' && systemctl start blixardd.service")
    survivor.wait_until_succeeds(f"{show} | grep -q '\"ready\"'", timeout=120)
    assert json.loads(returning.wait_until_succeeds(show, timeout=120))["nodeId"] == node_id
