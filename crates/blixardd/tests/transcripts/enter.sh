#!/usr/bin/env bash
# Usage: enter.sh PROGRAMS COMMAND...
# Prepares the new namespaces of a test, and runs COMMAND. As PID 1, this shell also reaps the daemons.
set -euo pipefail
if (($$ != 1)); then
    echo "enter.sh must be the first process of new namespaces" >&2
    exit 1
fi
sources=$(dirname "$0")

mount -t tmpfs -o size=16g,mode=755 tmpfs /run
mount -t sysfs sysfs /sys
mount -t tmpfs tmpfs /sys/fs/cgroup
mkdir -p /run/{test,blixard,dbus,etc/upper,etc/work}
mount -t overlay -o lowerdir=/etc,upperdir=/run/etc/upper,workdir=/run/etc/work overlay /etc
rm -f /etc/hosts /etc/resolv.conf
echo "127.0.0.1 localhost" >/etc/hosts
echo "nameserver 127.0.0.53" >/etc/resolv.conf
ip link set lo up

cp -r "$sources/bin" /run/test/bin
cd /run/test
# No variable may lead a program to the caller's daemon, contexts or system bus.
env -i PATH="/run/test/bin:$1:$PATH" HOME=/run/test LC_ALL=C.UTF-8 BASH_ENV="$sources/functions.sh" \
    ${LLVM_PROFILE_FILE:+LLVM_PROFILE_FILE="$LLVM_PROFILE_FILE"} "${@:2}"
