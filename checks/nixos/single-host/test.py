import json


def query(command):
    return json.loads(machine.succeed(f"blixard {command} -o json"))


machine.wait_for_unit("blixardd.service")

with subtest("the daemon is ready and its socket is for root and its group"):
    machine.succeed("blixard status")
    assert machine.succeed("stat -c '%U:%G %a' /run/blixard/blixardd.sock").strip() == "root:blixard 660"

with subtest("the daemon accepts the module's configuration"):
    machine.succeed("blixardd --config /etc/blixard/blixardd.toml --check-config")

with subtest("doctor finds no failure"):
    report = query("doctor")
    passed = {check["name"] for check in report["checks"] if check["status"] == "ok"}
    assert report["ok"] and passed >= {"nix", "systemd", "daemon", "peers"}, report

with subtest("a secret is stored from standard input"):
    assert machine.succeed("printf swordfish | blixard secret set db-password") == "default/db-password: version 1\n"

with subtest("a bug report has the versions, and no secret"):
    printed = machine.succeed("blixard doctor --report")
    assert "Kernel:" in printed and ": Blixard " in printed and "swordfish" not in printed, printed

with subtest("a flake is deployed and its guest is healthy"):
    machine.succeed("mkdir /root/infra && cp -L /etc/infra/flake.nix /root/infra/ && nix flake lock /root/infra")
    machine.succeed("blixard deploy /root/infra#web", timeout=1200)

with subtest("the guest answers over the bridge"):
    machine.succeed("curl --fail http://10.79.0.2/healthz | grep healthy")

with subtest("vm exec passes input, output and the exit status"):
    assert machine.succeed("echo hello | blixard vm exec web -- tr a-z A-Z") == "HELLO\n"
    assert machine.execute("blixard vm exec web -- sh -c 'exit 42' </dev/null")[0] == 42

with subtest("the identity disk carries the host name and the machine ID"):
    identity = query("vm show web")["spec"]["identity"]
    read = "blixard vm exec -n web -- cat /run/credentials/@system/system."
    assert machine.succeed(read + "hostname") == "web"
    assert machine.succeed(read + "machine_id") == identity["machineId"], identity

with subtest("the guest has its secret and its SSH host key"):
    read = "blixard vm exec -n web -- cat /run/credentials/@system/"
    assert machine.succeed(read + "db-password") == "swordfish"
    assert "OPENSSH PRIVATE KEY" in machine.succeed(read + "blixard.ssh_host_key")
    assert query("vm host-key web")["delivered"]
    assert query("secret list")["secrets"][0]["usedBy"] == ["default/web"]
    assert machine.execute("blixard secret delete db-password")[0] == 6

with subtest("rotating the cluster key keeps the guest, its secret and its SSH host key"):
    main_pid = "systemctl show --value --property=MainPID blixard-vm-default-web-run.service"
    before = (machine.succeed(main_pid), query("vm host-key web"))
    rotated = query("cluster rotate-key")
    assert rotated["finished"] and rotated["secrets"] == 1, rotated
    assert machine.succeed("printf swordfish | blixard secret set db-password").endswith("version 1; unchanged\n")
    assert (machine.succeed(main_pid), query("vm host-key web")) == before

with subtest("durations and sizes with units are stored as numbers"):
    spec = query("vm show web")["spec"]
    assert (spec["stopTimeoutMs"], spec["resources"]["overheadMib"]) == (90000, 1536), spec

with subtest("node show lists the node's VMs"):
    node = query("node show machine")
    assert [vm["vm"] for vm in node["placedVms"]] == ["default/web"], node

with subtest("vm logs --since leaves out older lines"):
    machine.wait_until_succeeds("blixard vm logs web --since 1h30m | grep '<<< Welcome to'", timeout=600)
    assert machine.succeed("blixard vm logs web --since 2100-01-01T00:00:00Z") == ""

with subtest("an error is JSON on standard error"):
    status, output = machine.execute("blixard vm show missing -o json 2>&1 >/dev/null")
    error = json.loads(output)["error"]
    assert (status, error["exitCode"], error["kind"]) == (5, 5, "not-found"), output
    assert error["message"] == "VM default/missing does not exist", output

with subtest("a selector affects only the VMs that match"):
    # No node is eligible for this VM, so it stays pending.
    assert machine.execute("blixard deploy /root/infra#spare", timeout=1200)[0] == 8
    assert machine.succeed("blixard vm list -q -l app=web") == "default/web\n"
    assert machine.succeed("blixard vm stop -l '!app'") == "default/spare: stopped\n"

with subtest("a deployment returns after its commit, or at its timeout"):
    output = machine.succeed("blixard deploy /root/infra#web --no-wait --timeout 10m 2>&1")
    assert "committed the deployment of 1 VM" in output, output
    status, output = machine.execute("blixard deploy /root/infra#web --timeout 1ms 2>&1")
    assert status == 8 and "the deployment was not committed" in output, output

with subtest("a terminal gets one row per VM"):
    output = machine.succeed("TERM=xterm NO_COLOR=1 script -qec 'blixard deploy /root/infra#web' /dev/null </dev/null")
    assert "rolling out" in output and "default/web  healthy" in output, output

with subtest("a plan is applied only while it is current"):
    plan = query("plan /root/infra#web")
    assert [(vm["change"], vm["closure"]["packages"]) for vm in plan["vms"]] == [("unchanged", [])], plan
    assert "is stale" in machine.fail("blixard deploy /root/infra#web --plan 0000000000000000 2>&1")
    machine.succeed(f"blixard deploy /root/infra#web --plan {plan['plan']}")
    assert "no differences" in machine.succeed("blixard vm diff web 1 1")

with subtest("a typo in one of several names changes nothing"):
    assert machine.execute("blixard vm stop web missing")[0] == 5
    assert query("vm show web")["desired"] == "running"

with subtest("an impure deployment is refused, and a failed evaluation has a trace"):
    assert "pure mode" in machine.fail("blixard deploy /root/infra --impure 2>&1")
    machine.succeed("mkdir /root/broken && echo '{ outputs = _: { microvms.a = throw \"typo\"; }; }' > /root/broken/flake.nix")
    assert "while calling the 'throw' builtin" in machine.fail("blixard deploy /root/broken --show-trace 2>&1")

with subtest("only root can back up the node, and a restore needs a stopped daemon"):
    assert query("cluster backup /root/backup --unencrypted")["vms"] == 2
    assert machine.succeed("stat -c %a /root/backup").strip() == "600"
    assert machine.execute("setpriv --reuid=nobody --regid=blixard --clear-groups blixard cluster backup /tmp/backup")[0] == 4
    assert "blixardd is running" in machine.fail("blixardd recover --from /root/backup 2>&1")

with subtest("a restart of the daemon does not touch the guest"):
    unit = "blixard-vm-default-web-run.service"
    before = machine.succeed(f"systemctl show --value --property=MainPID {unit}")
    machine.succeed("systemctl restart blixardd.service")
    machine.wait_until_succeeds("blixard vm list | grep -w healthy", timeout=120)
    assert machine.succeed(f"systemctl show --value --property=MainPID {unit}") == before

with subtest("deleting both VMs in one command leaves no unit and no tap"):
    assert machine.succeed("blixard vm delete web spare") == "default/web: deleted\ndefault/spare: deleted\n"
    machine.fail("test -e /sys/class/net/vm-web")
    machine.fail("systemctl is-active blixard-vm-default-web-run.service")
