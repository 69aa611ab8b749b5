# shellcheck shell=bash
# Boots a NixOS system in new namespaces, and prints the ID of its first process. Runs in a delegated cgroup.
#
#   STAGE SYSTEM ROOT disk|memory [private|ro|rw SOURCE TARGET]...
set -o errexit -o nounset -o pipefail
umask 022

next() {
    exec "${@:2}" bash -c "$BASH_EXECUTION_STRING" "$0" "$1" "${arguments[@]}"
}

# A cgroup that has processes cannot give controllers to its children.
scope() {
    cgroup=/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)
    export cgroup
    mkdir "$cgroup"/{supervisor,node}
    echo 0 >"$cgroup/supervisor/cgroup.procs"
    for controller in $(<"$cgroup/cgroup.controllers"); do
        echo "+$controller" >"$cgroup/cgroup.subtree_control"
    done
    next first unshare --map-root-user --map-auto --mount --net --pid --uts --ipc --fork --kill-child
}

first() {
    echo 0 >"$cgroup/node/cgroup.procs"
    next inside unshare --cgroup
}

devices() {
    mount -t tmpfs -o mode=755 tmpfs dev
    mkdir dev/{net,pts,shm}
    for device in null zero full random urandom tty net/tun kvm vhost-net; do
        if [[ -e /dev/$device ]]; then
            touch "dev/$device"
            mount --bind "/dev/$device" "dev/$device"
        fi
    done
    mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
    mount -t tmpfs tmpfs dev/shm
    ln -s pts/ptmx dev/ptmx
    ln -s /proc/self/fd dev/fd
}

inside() {
    local system=$1 root=$2 init
    read -r init _ </proc/self/stat
    if [[ $3 == memory ]]; then mount -t tmpfs tmpfs "$root"; else mount --bind "$root" "$root"; fi
    shift 3
    cd "$root"
    chmod 755 .
    mkdir -p nix/store proc sys dev run tmp .machine
    # A user who owns the store could otherwise have it changed by the node's boot.
    mount --rbind -o ro=recursive /nix/store nix/store
    mount -t proc proc proc
    mount -t sysfs -o ro sysfs sys
    mount -t cgroup2 cgroup2 sys/fs/cgroup
    mount -t tmpfs -o mode=755 tmpfs run
    mount -t tmpfs tmpfs tmp
    devices
    pivot_root . .machine
    # Guests may have left symlinks in the root file system, so the targets are resolved only now.
    while (($#)); do
        [[ -e $3 ]] || mkdir -p "$3"
        [[ $1 == private ]] || mount --rbind -o "$1=recursive" "/.machine$2" "$3"
        shift 3
    done
    umount --lazy /.machine
    mount --make-rshared /
    echo "$init"
    exec env --ignore-environment container=blixard-dev "$system/init" >&2
}

arguments=("${@:2}")
"$@"
