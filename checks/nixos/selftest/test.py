SELFTEST = "selftest --tenant default"


def assert_clean():
    assert alpha.succeed("blixard vm list --quiet; blixard volume list --quiet") == ""


def fails_with(rule, cause):
    beta.succeed(f"nft 'table ip fault {{ chain c {{ type filter hook input priority -20; {rule}; }}; }}'")
    status, printed = alpha.execute(f"{SELFTEST} 2>&1", timeout=1800)
    beta.succeed("nft delete table ip fault")
    assert status == 8 and "failed   tunnel" in printed and cause in printed, printed
    assert_clean()


for machine in (alpha, beta):
    machine.wait_for_unit("blixardd.service")
    # Only the emulated guests are in the store.
    machine.succeed("rm -f /dev/kvm && systemctl restart blixardd")
alpha.succeed("blixard cluster init")
token = alpha.succeed("blixard cluster token create").strip()
beta.succeed(f"blixard cluster join '{token}'")
alpha.wait_until_succeeds("blixard node list | grep -w '^beta' | grep -w ready", timeout=120)
alpha.succeed("mkdir -p /root/infra /srv && cp -L /etc/infra/flake.nix /root/infra/ && nix flake lock /root/infra")
alpha.succeed("blixard cluster apply /root/infra && echo password | blixard secret set restic", timeout=1200)

with subtest("a blocked tunnel port is named"):
    fails_with("udp dport 7441 drop", "UDP port 7441")

with subtest("a wrong MTU is named"):
    fails_with("udp dport 7441 meta length > 1000 drop", "MTU of 1500")

with subtest("an interrupted run leaves nothing"):
    alpha.succeed(f"systemd-run --unit interrupted --property KillSignal=SIGINT --setenv PATH {SELFTEST}")
    alpha.wait_until_succeeds("blixard vm list | grep -w running", timeout=900)
    alpha.fail(SELFTEST)
    alpha.succeed("systemctl stop interrupted")
    assert_clean()

with subtest("every step passes on a healthy cluster"):
    printed = alpha.succeed(f"{SELFTEST} --repository local", timeout=3600)
    passed = [line.split()[1] for line in printed.splitlines() if line.startswith("ok ")]
    assert passed == ["build", "tunnel", "boot", "network", "snapshot", "backup", "move"], printed
    assert_clean()
    assert alpha.succeed("blixard backup list blixard-selftest-1 --repository local --node alpha --quiet") == ""
