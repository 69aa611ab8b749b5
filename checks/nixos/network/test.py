machine.wait_for_unit("blixardd.service")
machine.succeed("mkdir /root/infra && cp -L /etc/infra/flake.nix /root/infra/")
machine.succeed("nix flake lock /root/infra")

with subtest("a guest without an address passes a check of its port"):
    machine.succeed("blixard deploy /root/infra", timeout=1200)

with subtest("the published port answers on the host"):
    machine.wait_until_succeeds("curl --fail localhost:8080 | grep -i 'it works'", timeout=60)

with subtest("the guest resolves its own name"):
    machine.wait_until_succeeds("blixard vm exec web -- ping -c 1 web.default.internal", timeout=60)
