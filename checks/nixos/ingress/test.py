import json
import shlex

PEBBLE = {
    "listenAddress": "127.0.0.1:14000",
    "managementListenAddress": "127.0.0.1:15000",
    "certificate": "/root/infra/pebble.crt",
    "privateKey": "/root/pebble.key",
    "httpPort": 80,
}
PAGE = "curl --fail --location --cacert /root/root.crt wiki.example.test | grep -i 'it works'"

machine.wait_for_unit("blixardd.service")
for command in [
    "ip link add lan0 up type veth peer name lan1 && ip link set lan1 up && ip address add 10.80.0.1/24 dev lan0",
    "systemctl reset-failed && systemctl restart keepalived",
    "mkdir /root/infra && cp -L /etc/infra/flake.nix /root/infra/",
    "openssl req -config /dev/null -x509 -newkey rsa:2048 -nodes -subj /CN=localhost"
    " -addext subjectAltName=DNS:localhost -keyout /root/pebble.key -out /root/infra/pebble.crt",
    f"echo {shlex.quote(json.dumps({'pebble': PEBBLE}))} > /root/pebble.json",
    "systemd-run -E PEBBLE_VA_NOSLEEP=1 -E PEBBLE_WFE_NONCEREJECT=0 $(command -v pebble) -config /root/pebble.json",
    "nix flake lock /root/infra",
]:
    machine.succeed(command)
machine.wait_until_succeeds("curl --cacert /root/infra/pebble.crt -fo /root/root.crt https://localhost:15000/roots/0")

with subtest("without ACME, the floating address serves plain HTTP"):
    assert "http://wiki.example.test" in machine.succeed("blixard deploy /root/infra 2>&1", timeout=1200)
    machine.wait_until_succeeds(PAGE, timeout=60)

with subtest("with ACME, HTTP redirects to HTTPS with a valid certificate"):
    machine.succeed("blixard cluster apply /root/infra", timeout=600)
    machine.wait_until_succeeds(PAGE.replace("wiki.", "https://wiki."), timeout=180)
    machine.succeed("curl --include wiki.example.test | grep -i '^location: https://'")
    machine.succeed(PAGE)
    machine.succeed("(blixard doctor || true) | grep '^ok *ingress'")

with subtest("a firewall that closes a port of the ingress is a problem"):
    machine.succeed("blixard network check")
    machine.succeed("nft 'table ip other { chain c { type filter hook input priority 5; tcp dport 443 drop; }; }'")
    assert "drops requests to the ingress (443/tcp)" in machine.fail("blixard network check")
    machine.succeed("nft delete table ip other")

with subtest("a path has its own port and sign-in, and its requests are logged"):
    CURL = "curl --insecure --include --silent https://wiki.example.test"
    assert "x-frame-options: DENY" in machine.succeed(CURL)
    assert "has not admitted" in machine.succeed(f"{CURL}/private")
    assert machine.succeed(f"{CURL}/private/ping?secret").endswith("private")
    assert "has not admitted" not in machine.succeed(f"{CURL}/private/ping/100%25%20done...txt")
    PREFLIGHT = "--request OPTIONS --header 'Origin: https://app.test' --header 'Access-Control-Request-Method: PUT'"
    assert machine.succeed(f"{CURL}/private {PREFLIGHT}").endswith("private")
    assert "/private/ping 200" in machine.succeed("blixard ingress logs wiki.example.test")

with subtest("a guard covers only its paths, and a rollback brings it back"):
    assert "403 Forbidden" in machine.succeed(f"{CURL}//Admin")
    WIDER = r'web = { imports = [ (\1) ]; blixard.vm.ports.http.allowClients = [ "0.0.0.0/0" ]; };'
    machine.succeed(f"sed -i -E 's|web = (import [^;]*);|{WIDER}|' /root/infra/flake.nix")
    assert "may admit more clients" in machine.succeed("blixard plan /root/infra", timeout=1200)
    machine.succeed("blixard deploy /root/infra", timeout=1200)
    machine.wait_until_succeeds(f"{CURL}/admin | grep '404 Not Found'", timeout=60)
    machine.succeed("blixard rollback --yes")
    machine.wait_until_succeeds(f"{CURL}/admin | grep '403 Forbidden'", timeout=60)

with subtest("a guest without egress resolves only the cluster's names"):
    machine.succeed("blixard vm exec web -- getent ahostsv4 web.default.internal")
    machine.fail("blixard vm exec web -- getent ahostsv4 wiki.example.test")

with subtest("a lean guest has its address and its resolver without systemd-networkd"):
    machine.succeed("blixard vm exec web -- grep '^nameserver 10.213.0.1$' /etc/resolv.conf")
    assert "systemd-networkd" not in machine.succeed("blixard vm exec web -- systemctl list-units --state running")

with subtest("on an interface of the guest's own, the port with a sign-in is closed"):
    machine.succeed("sed -i s/guest.nix/bridged.nix/ /root/infra/flake.nix")
    assert "only on the cluster network" in machine.succeed("blixard deploy /root/infra 2>&1", timeout=1200)
    for command in ["vm show web", "ingress list"]:
        assert "only on the cluster network" in machine.succeed(f"blixard {command}"), command
    LINK = machine.succeed("blixard vm exec web -- ls /sys/class/net | grep ^e").strip()
    machine.succeed(f"blixard vm exec web -- sh -c 'ip address add 10.79.0.2/24 dev {LINK}; ip link set {LINK} up'")
    machine.wait_until_succeeds("curl --fail -m 5 10.79.0.2", timeout=60)
    machine.fail("curl -m 5 10.79.0.2:81")
    machine.wait_until_succeeds(f"{CURL}/private | grep 'has not admitted'", timeout=60)

with subtest("the proxy and its address outlive the daemon"):
    machine.succeed("systemctl stop blixardd")
    machine.succeed(PAGE)

with subtest("the address leaves a host without a proxy"):
    machine.succeed("systemctl stop blixard-ingress")
    machine.wait_until_succeeds("! ip address show lan0 | grep 10.80.0.50", timeout=60)
