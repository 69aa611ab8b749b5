# shellcheck shell=bash disable=SC2016
# The steps of `cargo xtask bench boot`. The arguments are a function and its own.
# shellcheck source=/dev/null
. /root/lib.sh

prepare() {
    install -Dm644 "$1/flake.nix" -t infra
    nix flake lock ./infra
    soon blixard status
    blixard deploy ./infra
}

# measure URL UNIT START...: prints the seconds from the command to the first page, and the unit's PSS in MiB a minute later.
measure() {
    local url=$1 unit=$2 begun=$EPOCHREALTIME end=$((SECONDS + 600))
    "${@:3}" >&2
    until [ "$(curl --silent --max-time 1 "$url")" = booted ]; do
        [ $SECONDS -lt $end ]
        sleep 0.5
    done
    awk "BEGIN { print $EPOCHREALTIME - $begun }"
    sleep 60
    sed 's|.*|/proc/&/smaps_rollup|' "/sys/fs/cgroup$(systemctl show --value --property=ControlGroup "$unit")/cgroup.procs" |
        xargs awk '$1 == "Pss:" { kib += $2 } END { print kib / 1024 }'
}

start_plain() {
    systemctl start microvm@plain
    ip address replace 10.83.0.1/24 dev vm-plain
}

plain() {
    measure 10.83.0.2 microvm@plain start_plain
    systemctl kill --signal=KILL microvm@plain
    systemctl stop microvm@plain
}

# ours VM PORT
ours() {
    measure "10.77.0.1:$2" "blixard-vm-default-$1-run" blixard vm start --no-wait "$1"
    blixard vm stop --force "$1" >&2
}

"$@"
