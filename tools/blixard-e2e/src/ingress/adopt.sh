#!/bin/sh
# Runs after the start of each unit of a VM. It gives the VM's address to the kernel of its namespace, so that a plain
# program can stand in for the guest.
set -eu
case $1 in *-net) ;; *) exit 0 ;; esac
name=${1#blixard-vm-}
name=${name%-net}
namespace=$(printf %s "blixard-${name%%-*}.${name#*-}" | sed 's/\\x2d/-/g')
# A VM that has only taps of its own has no namespace.
[ -e "/run/netns/$namespace" ] || exit 0
index=$(ip -n "$namespace" -o link show outer | sed 's/.*outer@if\([0-9]*\):.*/\1/')
address=$(ip -o link | sed -n "s/^$index: bx\(..\)\(..\)\(..\)\(..\)@.*/0x\1 0x\2 0x\3 0x\4/p" | xargs printf %d.%d.%d.%d)
ip netns exec "$namespace" nft flush ruleset
ip -n "$namespace" address add "$address/32" dev outer
ip -n "$namespace" route add default via 10.213.0.1 dev outer onlink
