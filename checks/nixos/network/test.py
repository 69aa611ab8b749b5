machine.wait_for_unit("blixardd.service")
machine.succeed("mkdir /root/infra && cp -L /etc/infra/flake.nix /root/infra/")
machine.succeed("nix flake lock /root/infra")
machine.succeed("ip netns add lan && ip link add lan0 up type veth peer name wire netns lan")
machine.succeed("ip -n lan link set wire up && ip -n lan address add 10.82.0.1/24 dev wire")
machine.succeed("ip -n lan address add 2001:db8::1/64 dev wire && ip address add 2001:db8::2/64 dev lan0")

with subtest("a guest without an address passes a check of its port"):
    machine.succeed("blixard deploy /root/infra", timeout=1200)

with subtest("the published port answers on the host"):
    machine.wait_until_succeeds("curl --fail localhost:8080 | grep -i 'it works'", timeout=60)

with subtest("firewalld lets another machine reach the published port"):
    machine.succeed("nft list table inet firewalld | grep blixard-in && ip address add 10.83.0.254/24 dev lan0")
    machine.succeed("ip -n lan address add 10.83.0.1/24 dev wire")
    machine.succeed("ip netns exec lan curl --fail -m 30 10.83.0.254:8080 | grep -i 'it works'")

with subtest("only a route inside the cluster's range is a problem"):
    machine.succeed("ip route add 10.0.0.0/8 dev lan0 && ip route add 10.213.200.0/24 dev lan0")
    machine.wait_until_succeeds("blixard status | grep 'network problem.*route 10.213.200.0/24'", timeout=60)
    machine.succeed("ip route delete 10.213.200.0/24")
    machine.wait_until_succeeds("blixard network check", timeout=60)
    machine.succeed("ip route delete 10.0.0.0/8")

with subtest("a firewall that drops the guests' packets is a problem"):
    machine.succeed("nft 'table ip other { chain c { type filter hook forward priority 5; policy drop; }; }'")
    machine.wait_until_succeeds("blixard status | grep 'chain c in table other drops forwarded packets'", timeout=60)
    machine.succeed("nft delete table ip other")

with subtest("a flush of the rules leaves the guard, and the port comes back"):
    machine.succeed("nft flush ruleset && nft list table inet blixard_guard")
    machine.wait_until_succeeds("curl --fail localhost:8080 | grep -i 'it works'", timeout=60)

with subtest("the guest resolves its own name"):
    machine.wait_until_succeeds("blixard vm exec web -- ping -c 1 web.default.internal", timeout=60)

with subtest("the guest also answers on its LAN"):
    machine.succeed("blixard vm exec web -- ip address add 10.82.0.2/24 dev lan-iot")
    machine.wait_until_succeeds("ip netns exec lan curl --fail -m 5 10.82.0.2 | grep -i 'it works'", timeout=60)

with subtest("over IPv6, the guest reaches another machine but not its host"):
    machine.wait_until_succeeds("blixard vm exec web -- ping -c 1 2001:db8::1", timeout=60)
    machine.fail("blixard vm exec web -- ping -c 1 2001:db8::2")

with subtest("beside a user-mode interface, a guest reaches other machines through the cluster network"):
    machine.succeed("ip address add 10.82.0.254/24 dev lan0")
    machine.wait_until_succeeds("blixard vm exec client -- ip route | grep 'default via 10.0.2.2'", timeout=300)
    machine.wait_until_succeeds("blixard vm exec client -- ping -c 1 10.82.0.1", timeout=60)
    machine.fail("blixard vm exec client -- ping -c 1 10.82.0.254")

with subtest("a refused connection to a private address is a problem, with the line that allows it"):
    machine.succeed("ip -n lan address add 10.84.0.1/24 dev wire && ip address add 10.84.0.254/24 dev lan0")
    machine.fail("blixard vm exec client -- ping -c 1 10.84.0.1")
    machine.wait_until_succeeds("""blixard status | grep -F 'allowTo = [ "10.82.0.0/24" "10.84.0.1"'""", timeout=60)

with subtest("the host forwards only for guests, and the guard outlives the daemon"):
    machine.succeed("systemctl stop blixardd && nft flush ruleset")
    machine.succeed("nft list table inet blixard_forwarding_ipv4 && nft list table inet blixard_guard")
    machine.succeed("systemctl start blixardd")
    machine.wait_until_succeeds("blixard network check", timeout=60)

with subtest("a firewall that closes only the uplink is a problem"):
    machine.succeed("ip route flush exact 0/0 && ip route add default via 10.82.0.1")
    machine.succeed("blixard network check")
    machine.succeed("nft 'table ip other { chain c { type filter hook forward priority 5; iifname lan0 drop; }; }'")
    assert "requests from lan0 to published ports (8080/tcp)" in machine.fail("blixard network check")
    machine.succeed("nft delete table ip other && blixard network check")

with subtest("a port that the firewall limits on purpose is no problem"):
    machine.succeed("nft 'table ip other { chain c { type filter hook forward priority 5; udp dport 123 drop; }; }'")
    machine.succeed("blixard network check")
    machine.succeed("nft add rule ip other c tcp dport 443 drop")
    assert "connections from VMs to lan0 (443/tcp)" in machine.fail("blixard network check")
    machine.succeed("nft delete table ip other")

with subtest("the power button stops a guest of the profile lean, without its agent"):
    machine.succeed("blixard vm exec client -- systemd-run --on-active=2 systemctl stop blixard-guest.service")
    machine.wait_until_succeeds("! timeout 20 blixard vm exec client -- true", timeout=300)
    machine.succeed("blixard vm stop client", timeout=600)
    machine.wait_until_succeeds("blixard vm logs client | grep 'reboot: Power down'", timeout=60)
