machine.wait_for_unit("blixardd.service")
machine.succeed("mkdir /root/infra && cp -L /etc/infra/flake.nix /root/infra/ && nix flake lock /root/infra")

with subtest("an existing disk is imported before the first deployment"):
    machine.succeed("mkdir /root/old && echo migrated > /root/old/index.html")
    machine.succeed("mkfs.ext4 -q -d /root/old /root/data.img 64M")
    machine.succeed("blixard volume import web:data.img /root/data.img")
    machine.succeed("blixard volume import web:pages /root/old")

with subtest("a configuration is deployed by its name, and no other is evaluated"):
    machine.succeed("mkdir /nix/persist")
    machine.succeed("blixard deploy /root/infra#nixosConfigurations.web", timeout=1200)

with subtest("the hypervisor runs under the account that microvm.nix expects"):
    unit = "blixard-vm-default-web-run.service"
    assert machine.succeed(f"systemctl show --value --property=User {unit}").strip() == "microvm"

with subtest("its tap is on the bridge, and the guest answers"):
    machine.succeed("ip link show dev vm-web | grep 'master br-blixard'")
    machine.wait_until_succeeds("curl --fail http://10.79.0.2/ | grep migrated", timeout=600)
    machine.succeed("systemctl is-active blixard-vm@web.target")

with subtest("an update would need no copy of its volumes"):
    machine.succeed("grep -q '[.]data-img[.]overlay' /nix/store/*-blixard-qemu-arguments")

with subtest("the guest shuts down gracefully"):
    assert "killed" not in machine.succeed("blixard vm stop web 2>&1", timeout=300)
    machine.fail("test -e /sys/class/net/vm-web")

with subtest("a snapshot restores its share, and a deletion leaves its absolute image"):
    pages = "/var/lib/blixard/shares/default/web/pages.*"
    machine.succeed(f"blixard snapshot create web first && rm {pages}/index.html")
    machine.succeed(f"blixard snapshot restore web first --confirm && grep migrated {pages}/index.html")
    machine.succeed("blixard vm delete web --volumes --confirm && test -s /nix/persist/media.img")
