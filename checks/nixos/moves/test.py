def in_guest(script):
    alpha.wait_until_succeeds("blixard vm exec db -- test -d /srv/scratch/lost+found", timeout=600)
    return alpha.succeed(f"blixard vm exec db -- sh -c '{script}'").split()


def boot():
    return in_guest("cat /proc/sys/kernel/random/boot_id")


alpha.wait_for_unit("blixardd.service")
alpha.succeed("mkdir /root/infra && cp -L /etc/infra/flake.nix /root/infra/ && nix flake lock /root/infra")
alpha.succeed("blixard cluster init && blixard deploy /root/infra", timeout=1200)
token = alpha.succeed("blixard cluster token create").strip()
beta.wait_for_unit("blixardd.service")
beta.succeed(f"blixard cluster join '{token}'")
alpha.wait_until_succeeds("blixard node list | grep -w '^beta' | grep -w ready", timeout=120)
first_boot = boot()

with subtest("a live move keeps the guest's memory, and both volumes"):
    in_guest("echo one | tee /srv/data/note /srv/scratch/note && sync")
    alpha.succeed("blixard vm move db | grep 'from alpha to beta, live'", timeout=900)
    assert in_guest("echo 3 > /proc/sys/vm/drop_caches; cat /srv/*/note") == ["one", "one"]
    assert boot() == first_boot
    alpha.wait_until_succeeds("! ls /var/lib/blixard/vms/default/db/*.img", timeout=60)

with subtest("a restarting move keeps what the guest writes until it has shut down"):
    in_guest("echo two > /srv/data/note")
    alpha.succeed("blixard vm move db --restart | grep 'from beta to alpha, with a restart'", timeout=900)
    assert in_guest("cat /srv/*/note") == ["two"]
    assert boot() != first_boot

with subtest("a drain empties the host"):
    second_boot = boot()
    alpha.succeed("blixard node drain alpha --move-volumes", timeout=900)
    alpha.succeed("blixard volume list | grep -w beta")
    assert boot() == second_boot
