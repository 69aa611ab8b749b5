machine.wait_for_unit("blixardd.service")
machine.succeed("mkdir /root/infra && cp -L /etc/infra/flake.nix /root/infra/ && nix flake lock /root/infra")

for profile in ["minimal", "web", "database", "builder"]:
    with subtest(f"{profile} boots and is healthy"):
        machine.succeed(f"blixard deploy /root/infra#{profile}", timeout=1200)
        machine.succeed(f"blixard vm show -o json {profile} | grep -q '\"healthy\"'")
        # A guest ignores shutdown requests until it has booted.
        machine.wait_until_succeeds(f"blixard vm logs {profile} | grep '<<< Welcome to'", timeout=600)

    if profile == "web":
        with subtest("nginx answers over the bridge"):
            machine.succeed("curl --fail http://10.79.0.2/healthz | grep healthy")

    if profile == "database":
        with subtest("PostgreSQL listens on the bridge"):
            machine.wait_for_open_port(5432, "10.79.0.3")

    with subtest(f"{profile} shuts down gracefully"):
        machine.succeed(f"blixard vm stop {profile}", timeout=300)

if machine.succeed("uname -m").strip() == "x86_64":
    with subtest("worker runs its script and succeeds"):
        machine.succeed("blixard deploy /root/infra#worker", timeout=1200)
        machine.wait_until_succeeds("blixard vm show -o json worker | grep -q '\"succeeded\"'", timeout=600)
        assert "the work is done" in machine.succeed("blixard vm logs worker")
        machine.fail("systemctl is-active blixard-vm-default-worker-run.service")

    with subtest("task run prints the output and exits with the result"):
        assert "the work is done" in machine.succeed("blixard task run worker", timeout=600)

    with subtest("a scheduled task is not run by its deployment, but on request"):
        machine.succeed("blixard deploy /root/infra#nightly", timeout=1200)
        machine.succeed("blixard task list | grep nightly | grep -- '-02-29T02:00:00Z'")
        machine.fail("blixard task wait nightly")
        assert "the night shift is done" in machine.succeed("blixard task run nightly", timeout=600)

    with subtest("a run gets its arguments, and an earlier run's output can be read"):
        assert "the day shift is done" in machine.succeed("blixard task run nightly -- day", timeout=600)
        first = machine.succeed("blixard task logs nightly --run 1")
        assert "night shift" in first and "day shift" not in first, first
