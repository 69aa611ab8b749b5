import json
import re


def deploy(version):
    builder.succeed(f"mkdir -p /root/infra && cp -fL /etc/{version}/flake.nix /root/infra/ && touch /root/infra/README")
    builder.succeed("nix flake lock /root/infra && blixard deploy /root/infra", timeout=1200)


builder.wait_for_unit("blixardd.service")
host.wait_for_unit("blixardd.service")
builder.succeed("blixard cluster init")
token = builder.succeed("blixard cluster token create").strip()
host.succeed(f"blixard cluster join '{token}'")
builder.wait_until_succeeds("blixard node list | grep -w '^host' | grep -w ready", timeout=120)

with subtest("an update sends only the new blocks"):
    deploy("one")
    first_image = host.succeed("ls -d /nix/store/*-test-image").strip()
    deploy("two")
    line = host.succeed("journalctl -u blixardd -o cat | grep 'in blocks.*test-image' | tail -n 1")
    size, received = map(int, re.findall(r"bytes=(\d+)", line))
    assert received < size / 20, line

with subtest("an edit that the guest does not read evaluates nothing"):
    source = json.loads(builder.succeed("nix flake metadata --json /root/infra"))["path"]
    builder.wait_until_succeeds(f"journalctl -u blixardd | grep 'checked the cached.*{source}'", timeout=600)
    preview = builder.succeed("echo edited > /root/infra/README; blixard plan --explain-eval /root/infra 2>&1")
    assert "evaluated 0 VMs, reused 1" in preview, preview

with subtest("a guest boots with the host's store"):
    deploy("shared")
    host.succeed("pgrep virtiofsd")

with subtest("the oldest generation and its image are deleted"):
    host.wait_until_succeeds(f"test ! -e {first_image}", timeout=300)
    stores = json.loads(builder.succeed("blixard gc --dry-run --only-blixard --node host -o json"))["stores"]
    assert stores[0]["keptBytes"] > 2 * size, stores
