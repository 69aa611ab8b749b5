# shellcheck shell=bash
# The steps of the scenario `nixos_machine`. They run on the host of the emulator.
# shellcheck source=/dev/null
. /root/lib.sh

# on COMMAND...: runs the command on the machine.
on() {
    local output
    # The firewall would forget a half-closed connection after a minute.
    output=$(echo "(${*@Q}) </dev/null 2>&1; echo status \$?; exit" | socat STDIO,ignoreeof TCP:127.0.0.1:7000)
    printf %s "${output%status *}"
    [[ $output == *"status 0" ]]
}
# Like `soon`, for a machine that is 20 times slower.
eventually() {
    local end=$((SECONDS + 900))
    while [ $SECONDS -lt $end ] && ! "$@" >/dev/null 2>&1; do sleep 3; done
    "$@"
}
in_guest() { on blixard vm exec -n web -- "$@"; }
page() { curl --silent --max-time 60 127.0.0.1:8080; }

power_on() {
    systemd-run --quiet --collect --unit=machine --working-directory=/root --setenv=PATH microvm-run
    eventually timeout 10 bash "$0" on true
    on systemctl is-system-running --wait || on systemctl --failed
    is running on systemctl is-system-running
    eventually on blixard status
}

boots() {
    power_on
    has 10.0.2.15 on ip address
    # Debian sets this mode, which is stricter than that of NixOS.
    is "root kvm 660" on stat -c "%U %G %a" /dev/kvm
    has "/dev/kvm is usable" on blixard doctor
}

runs_guest() {
    on cp -rL /etc/flake /root/flake
    on blixard deploy /root/flake#web
    eventually is booted page
}

uses_kvm() {
    local qemu
    qemu=/proc/$(on pgrep -x qemu)
    has kvm-vcpu on ls -l "$qemu/fd"
    has vhost- on sh -c "cat $qemu/task/*/comm"
    # dhcpcd has left the guest's link alone.
    lacks bx on journalctl --unit dhcpcd --output cat
    in_guest sh -c 'echo kept >/data/file'
}

works_beside_docker() {
    has "-i bx+ -j ACCEPT" on iptables --list-rules DOCKER-USER
    # Docker does this if it has to turn forwarding on.
    on iptables --policy FORWARD DROP
    is booted page
    on blixard network check
    on iptables --flush DOCKER-USER
    is "" curl --silent --max-time 10 127.0.0.1:8080
    eventually has "drops forwarded packets" on blixard status
    # Docker waits only 15 s for containerd.
    eventually on systemctl restart docker
    eventually is booted page
}

ticks() { on blixard vm logs tick | grep -c '^tick'; }
ticks_exceed() { [ "$(ticks)" -gt "$1" ]; }

survives_wrong_clock() {
    on blixard deploy /root/flake#tick
    on date --set '30 days'
    eventually ticks_exceed 0
    on date --set "@$(date +%s)"
    # One run may have begun before the correction.
    eventually ticks_exceed $(($(ticks) + 1))
    on blixard vm delete --yes tick
    is booted page
}

reboots() {
    on systemctl reboot || true
    eventually is inactive systemctl is-active machine
    power_on
    has "guest shut down" on journalctl --boot -1 --unit blixard-drain
    eventually is booted page
    eventually is kept in_guest cat /data/file
}

all() {
    trap '[ $? = 0 ] || on journalctl --lines=100 >&2 || journalctl --lines=100 --unit machine >&2' EXIT
    boots
    runs_guest
    uses_kvm
    works_beside_docker
    survives_wrong_clock
    reboots
}

"$@"
