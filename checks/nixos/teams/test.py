import json

tokens = {}


def blixard(user, command):
    """Runs a command on the laptop with a user's token. Returns its exit code and all of its output."""
    return laptop.execute(f"BLIXARD_TOKEN='{tokens[user]}' blixard {command} 2>&1", timeout=1200)


def succeed(user, command):
    status, output = blixard(user, command)
    assert status == 0, output
    return output


def refused(user, command, code):
    status, output = blixard(user, command)
    assert status == code, (status, output)
    return output


server.wait_for_unit("blixardd.service")
for machine in [server, laptop]:
    machine.succeed("mkdir /root/infra && cp -L /etc/infra/flake.nix /root/infra/ && nix flake lock /root/infra")

with subtest("the TLS listener is reachable from another machine"):
    laptop.wait_for_open_port(7443, "server")

with subtest("a dry run shows the policy, and applies nothing"):
    assert "+ user ci" in server.succeed("blixard cluster apply /root/infra --dry-run")
    server.fail("blixard token create ci --address server:7443")

with subtest("the policy is applied, and its users get tokens"):
    server.succeed("blixard cluster apply /root/infra")
    for user in ["ci", "alice", "bob"]:
        tokens[user] = server.succeed(f"blixard token create {user} --address server:7443").strip()
    assert "deployer" in succeed("ci", "whoami")

with subtest("the policy sets the node's label"):
    server.wait_until_succeeds("blixard node list -q -l zone=safe | grep -x server", timeout=60)

with subtest("an account in the socket's group needs a role once a policy exists"):
    assert server.execute("setpriv --reuid=nobody --regid=blixard --clear-groups blixard vm list")[0] == 4

with subtest("a deployer's token deploys from the laptop"):
    succeed("ci", "deploy /root/infra#hello")
    assert "from-guest" in succeed("ci", "vm exec -n shop/hello -- echo from-guest")

with subtest("a user with one tenant need not type it, and can wait for a deployment"):
    assert "from-guest" in succeed("ci", "vm exec -n hello -- echo from-guest")
    assert "deployment 1: succeeded" in succeed("alice", "deployment wait --timeout 1m")

with subtest("a token is renewed up to the policy's limit, and its use is listed"):
    assert "reached the policy's limit" in succeed("ci", "token renew --expires 200d")
    refused("ci", "token renew --expires 200d", 6)
    users = {user["name"]: user for user in json.loads(server.succeed("blixard user list -o json"))["users"]}
    [token] = users["ci"]["tokens"]
    assert token["expiresAtMs"] - token["createdAtMs"] == 100 * 86_400_000, token
    assert token["lastUsedAtMs"] and users["bob"]["tokens"][0]["lastUsedAtMs"] is None, users

with subtest("a deployment above the quota is refused"):
    assert "quota" in refused("ci", "deploy /root/infra#spare", 6)
    assert server.succeed("blixard vm list -q") == "shop/hello\n"
    listed = json.loads(server.succeed("blixard tenant list -o json"))["tenants"]
    tenants = {tenant["name"]: tenant for tenant in listed}
    assert tenants["shop"]["vms"] == {"used": 1, "quota": 1}, tenants

with subtest("a viewer cannot stop a VM, and another tenant cannot see it"):
    assert "hello" in succeed("alice", "vm list")
    refused("alice", "vm stop shop/hello", 4)
    assert "hello" not in succeed("bob", "vm list")
    refused("bob", "vm show shop/hello", 4)

with subtest("tokens and the audit log survive a restart of the daemon"):
    server.succeed("systemctl restart blixardd.service")
    retry(lambda _: blixard("alice", "vm list")[0] == 0)
    lines = server.succeed("blixard audit").splitlines()
    for words in [("ci", "deploy", "shop/hello", "ok"), ("ci", "vm exec"), ("alice", "vm stop", "refused")]:
        assert any(all(word in line for word in words) for line in lines), (words, lines)

with subtest("a revoked token is refused"):
    listed = json.loads(server.succeed("blixard token list -o json"))["tokens"]
    token_id = next(token["id"] for token in listed if token["user"] == "ci")
    server.succeed(f"blixard token revoke {token_id}")
    assert "revoked" in refused("ci", "vm list", 4)

with subtest("rotating the API's key needs a confirmation, and replaces all tokens"):
    status, output = server.execute("blixard cluster rotate-api-key")
    assert status == 6 and "alice" in output, output
    succeed("alice", "vm list")
    server.succeed("blixard cluster rotate-api-key --confirm")
    assert "key was rotated" in refused("alice", "vm list", 4)
    tokens["alice"] = server.succeed("blixard token create alice --address server:7443").strip()
    assert "hello" in succeed("alice", "vm list")
