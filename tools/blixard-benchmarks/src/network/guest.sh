#!/bin/bash
# Creates the network namespace guest-NAME, which stands in for a guest, and connects it to an existing tap.
#
# socat copies frames between that tap and the guest's own, as a hypervisor does. Both taps offload checksums and TCP
# segmentation, like virtio-net. Without that, the copying would be so slow that it would hide the cost of the network.
#
# socat and iperf3 run on one CPU. Otherwise their placement changes the rate by more than the network does.
#
# Usage: guest.sh NAME TAP_NAMESPACE TAP ADDRESS GATEWAY MTU. TAP_NAMESPACE is the path of a network namespace.
set -euo pipefail
name=$1 outside=$2 tap=$3 address=$4 gateway=$5 mtu=$6
guest=guest-$name

# Prints socat's address for a tap. Its own TUN address type cannot request virtio headers.
tap_address() {
    local set_interface=0x400454ca set_offload=0x400454d0 checksum_and_tso=3
    # `struct ifreq`: the name, then IFF_TAP | IFF_NO_PI | IFF_VNET_HDR in little-endian order, then padding.
    local request
    request=$(printf '%-16s\x02\x50%22s' "$1" '' | tr ' ' '\0' | od -An -v -tx1 | tr -d ' \n')
    echo "OPEN:/dev/net/tun,rdwr,ioctl-bin=$set_interface:x$request,ioctl-int=$set_offload:$checksum_and_tso"
}

ip netns add "$guest"
systemd-run --quiet --unit="$guest" --property=NetworkNamespacePath="$outside" \
    taskset -c 0 socat -b 70000 "$(tap_address "$tap")" "$(tap_address eth0)"
# socat keeps the guest's tap open when the tap moves to another namespace.
timeout 10 sh -c "until nsenter --net=$outside ip link set eth0 netns $guest 2>/dev/null; do sleep 0.02; done"
ip -n "$guest" -batch - <<END
link set lo up
link set eth0 mtu $mtu up
address add $address dev eth0
route add default via $gateway dev eth0 onlink
END
