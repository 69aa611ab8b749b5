def use(version):
    machine.succeed(f"mkdir -p /root/infra && cp -fL /etc/{version}/flake.nix /root/infra/")
    machine.succeed("nix flake lock /root/infra")


def in_guest(script, vm="db"):
    machine.wait_until_succeeds(f"blixard vm exec {vm} -- test -d /srv/second/lost+found", timeout=600)
    return machine.succeed(f"blixard vm exec {vm} -- sh -c '{script}'").split()


def write(text):
    in_guest(f"echo {text} | tee /srv/first/note /srv/second/note /opt/notes/note /home/note && sync")


machine.wait_for_unit("blixardd.service")
use("one")
machine.succeed("mkdir -p /srv && blixard cluster apply /root/infra", timeout=1200)
machine.succeed("echo first | blixard secret set restic && echo second | blixard secret set cluster/restic")
machine.succeed("blixard deploy /root/infra", timeout=1200)

with subtest("a snapshot of the running guest has its synced writes"):
    write("in-the-snapshot")
    machine.succeed("blixard snapshot create db first")
    write("in-the-backup")
    machine.succeed("blixard volume export db:second --snapshot first /root/db.img")
    machine.succeed("grep -q in-the-snapshot /root/db.img && ! grep -q in-the-backup /root/db.img")

with subtest("a backup boots"):
    machine.succeed("blixard backup create db --pin && blixard backup create db")
    machine.succeed("blixard backup verify db | grep healthy", timeout=900)
    machine.wait_until_succeeds("blixard backup list | grep '(cluster).*current'", timeout=180)

with subtest("single files come back, and the repository passes its check"):
    assert machine.succeed("blixard backup cp db /srv/first/note -").strip() == "in-the-backup"
    assert machine.succeed("blixard snapshot cp db first /srv/second/note -").strip() == "in-the-snapshot"
    machine.succeed("blixard backup files db /srv/first | grep note && blixard backup check db | grep 'of 2'")

with subtest("volumes are copied to another VM"):
    machine.succeed("blixard volume copy db staging/db --confirm")
    machine.succeed("grep -q in-the-backup /var/lib/blixard/vms/staging/db/first.img")

with subtest("a rehearsal deploys nothing"):
    use("two")
    machine.succeed("blixard deploy --rehearse /root/infra | grep healthy", timeout=1200)
    assert in_guest("cat /etc/version") == ["one"]

with subtest("code and data are rolled back together"):
    machine.succeed("blixard deploy /root/infra", timeout=1200)
    write("after-the-update")
    machine.succeed("blixard vm rollback db --with-data --confirm", timeout=900)
    assert in_guest("cat /srv/*/note /etc/version") == ["in-the-backup", "in-the-backup", "one"]

with subtest("a service's home and a persistent directory are kept with their owners"):
    found = in_guest("cat /opt/notes/note /home/note; stat -c %U /opt/notes")
    assert found == ["in-the-backup", "in-the-backup", "notes"]

with subtest("a renamed VM and volume keep their data, snapshots and backups"):
    use("renamed")
    machine.succeed("blixard deploy /root/infra", timeout=1200)
    assert in_guest("cat /srv/*/note /etc/version", "ledger") == ["in-the-backup", "in-the-backup", "renamed"]
    machine.succeed("blixard volume export ledger:archive --snapshot first /root/ledger.img")
    machine.succeed("cmp /root/db.img /root/ledger.img")
    machine.succeed("blixard backup create ledger && blixard backup create ledger")
    machine.succeed("blixard backup list ledger | grep pinned")

with subtest("all these deployments have generated one value of the secret"):
    machine.succeed("blixard secret list | grep -E '^default/key +1 '")

with subtest("a VM waits for a replaced image until that is accepted"):
    image = "/var/lib/blixard/vms/default/ledger/first.img"
    machine.succeed(f"blixard vm stop ledger && cp {image} /root/moved.img && rm {image} && cp /root/moved.img {image}")
    assert "has been replaced" in machine.fail("blixard vm start ledger 2>&1")
    machine.succeed("blixard volume choose ledger --current")
    assert in_guest("cat /srv/first/note", "ledger") == ["in-the-backup"]
    machine.succeed("blixard backup pin ledger $(blixard backup list ledger -q | tail -n 1) | grep 'is pinned'")

with subtest("data of another implicit state version stops the boot"):
    record = "/var/lib/nixos/blixard-state-version"
    in_guest(f"test -s {record} && echo 24.11 >{record}", "ledger")
    machine.succeed("blixard vm restart --no-wait ledger")
    machine.wait_until_succeeds("""blixard vm logs ledger | grep -F 'system.stateVersion = "24.11";'""", timeout=900)
