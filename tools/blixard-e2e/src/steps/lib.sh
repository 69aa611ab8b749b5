# shellcheck shell=bash
# What the scripts of scenarios share.
set -eEu
cd /root
trap 'echo "failed in line $LINENO: $BASH_COMMAND" >&2' ERR

# has TEXT COMMAND...: the command prints the text, whether it succeeds or not.
has() {
    local output
    output=$("${@:2}" 2>&1) || true
    [[ $output == *"$1"* ]] || { printf 'expected "%s" from %s:\n%s\n' "$1" "${*:2}" "$output" | cut -c -400 >&2 && false; }
}
lacks() { ! has "$@" 2>/dev/null || { echo "found \"$1\" in: ${*:2}" >&2 && false; }; }
soon() {
    local end=$((SECONDS + 60))
    while [ $SECONDS -lt $end ] && ! "$@" 2>/dev/null; do sleep 0.3; done
    "$@"
}
# is TEXT COMMAND...: the command prints exactly the text.
is() {
    local output
    output=$("${@:2}") || true
    [ "$output" = "$1" ] || { printf 'expected "%s" from %s:\n%s\n' "$1" "${*:2}" "$output" >&2 && false; }
}
# A loop device is released when the host ends.
loop_devices() {
    mknod /dev/loop-control c 10 237
    for n in $(seq 0 63); do mknod "/dev/loop$n" b 7 "$n"; done
}
# btrfs_at DIRECTORY: mounts a new file system.
btrfs_at() {
    loop_devices
    truncate -s 8G /root/btrfs.img
    mkfs.btrfs -q /root/btrfs.img
    mount --mkdir -o loop /root/btrfs.img "$1"
}
