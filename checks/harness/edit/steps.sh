# shellcheck shell=bash
# The steps of the scenario `guest_switch` and of `bench edit-to-live`. The arguments are a function and its own.
# shellcheck source=/dev/null
. /root/lib.sh

edit() { echo "{ page = \"$1\"; ${2-} }" >infra/edits.nix; }
page() { curl -fsS --max-time 20 "10.77.0.1:$1"; }
boot_id() { blixard vm exec -n "$1" -- cat /proc/sys/kernel/random/boot_id; }
has_rebooted() { boot_id app | grep -qvx "$1" && has ' healthy ' blixard vm list; }

prepare() {
    install -Dm644 "$1/flake.nix" -t infra
    edit one
    nix flake lock ./infra
}

# switches VM PORT PAGE [EDITS]
switches() {
    local boot
    boot=$(boot_id "$1")
    edit "${@:3}"
    blixard plan "./infra#$1" >planned
    has 'switches on alpha' cat planned
    has 'unit nginx.service: changed' cat planned
    blixard deploy "./infra#$1" >deployed 2>&1 || { cat deployed >&2 && false; }
    is "$3" page "$2"
    is "$boot" boot_id "$1"
}

# is_undone ERROR EDITS: the switch from generation 2 fails, and the guest switches back.
is_undone() {
    edit two "hasJq = true; $2"
    has "$1" blixard deploy ./infra#app
    for _ in 1 2 3 4 5; do soon has 'rolled back to generation 2' blixard vm list && break; done
    has 'rolled back to generation 2' blixard vm list
}

# The last switch has named exactly what changes.nix expects.
names_its_gaps() {
    for output in planned deployed; do
        has 'a switch restarts no unit for the change of /etc/edited.conf, so' cat $output
        has 'a switch does not restart kept.service, as' cat $output
    done
}

# What changes.nix sets, without the unit that a switch leaves alone.
settings() {
    blixard vm exec -n app -- bash -c '
        cat /run/{restarted,post-boot} /srv/{replaced,linked} /etc/edited.conf /proc/sys/vm/{swappiness,vfs_cache_pressure}
        grep -E "^(alice|bob):" /etc/shadow | cut -d : -f 1,2 | sort
        stat -c %U /run/blixard-secrets/token
        ss -Hltn | grep -oE ":700." | sort -u
        systemctl is-active reader
        readlink /run/current-system'
}

# Builds the top image again after linking two equal files, as `auto-optimise-store` does. Nix compares the hashes.
image_is_reproducible() {
    local drv
    drv=$(nix-store -qR "$(nix path-info --derivation ./infra#microvms.app)" | grep 'microvm-store-disk\.erofs\.drv$')
    unshare --mount sh -ec 'mount -o remount,bind,rw /nix/store; ln -f /nix/store/*-twin-two-a /nix/store/*-twin-two-b'
    nix-store --realise --check "$drv"
}

with_images() {
    blixard deploy ./infra#app
    is one page 8080
    coproc psql -h 10.77.0.1 -U postgres -qAt 2>&1
    echo "create temporary table session as select 'open'; select 1;" >&"${COPROC[1]}"
    read -r -t 120 _ <&"${COPROC[0]}"
    switches app 8080 two 'hasJq = true;'
    is 42 blixard vm exec -n app -- jq -n 42
    names_its_gaps
    image_is_reproducible

    # Neither a broken unit nor the way back touches nginx.
    while [ ! -e enough ]; do page 8080 && echo || echo failed; sleep 0.5; done >requests &
    is_undone 'these units have failed: broken.service' 'isBroken = true;'
    touch enough && wait $!
    is two sort -u requests
    has 'No files found' blixard vm exec -n app -- systemctl cat broken
    is_undone 'Failed to run activate script' 'activationFails = true;'
    is_undone 'blixard deploy --restart' 'refuses = true;'
    echo 'table session;' >&"${COPROC[1]}"
    read -r -t 120 answer <&"${COPROC[0]}"
    is open echo "$answer"
    kill "$COPROC_PID"

    edit three 'reboots = true;'
    blixard plan ./infra#app >planned
    for part in 'kernel command line' passwords sockets 'tmpfiles rules' 'sysctl names' 'post boot script'; do
        has "$part" cat planned
    done
    lacks 'a switch' cat planned
    lacks killed blixard deploy ./infra#app
    has edited=1 blixard vm exec -n app -- cat /proc/cmdline
    # The guest now has a single image.
    switches app 8080 four 'reboots = true;'
    names_its_gaps
    switched=$(settings)
    has 'four' echo "$switched"
    boot=$(boot_id app)
    blixard vm exec -n app -- systemd-run --on-active=2 systemctl reboot
    for _ in $(seq 15); do soon has_rebooted "$boot" && break; done
    has_rebooted "$boot"
    soon is four page 8080
    is "$switched" settings
    lacks killed blixard vm stop app
}

with_shared_store() {
    edit one
    blixard deploy ./infra#shared
    switches shared 8081 two
    lacks 'a switch' cat planned deployed
}

# images PAGE VM...: prints the CPU seconds that the VMs' missing images take, and their bytes.
images() {
    local TIMEFORMAT='%U %S' runners drv missing=()
    export NIX_REMOTE=local
    edit "$1" 'compresses = true;' && shift
    mapfile -t runners < <(nix path-info --derivation "${@/#/./infra#microvms.}")
    for drv in $(nix-store -qR "${runners[@]}" | grep 'microvm-store-.*\.erofs\.drv$'); do
        [ -e "$(nix-store -q "$drv")" ] || missing+=("$drv")
    done
    nix-store -q --references "${missing[@]}" | grep -E 'closure|runtime-deps|nixos-system' | xargs nix-store -r >/dev/null
    { time nix-store -r -j 1 "${missing[@]}" >built 2>build.log; } 2>seconds
    echo "$(awk '{ print $1 + $2 }' seconds) $(xargs du -cb <built | tail -n 1 | cut -f 1)"
}

# live VM PORT PAGE: prints the seconds from `deploy` to the page, and the CPU seconds of the VM once it is healthy.
live() {
    edit "$3" 'compresses = true;'
    local begun=$EPOCHREALTIME
    blixard deploy "./infra#$1" >&2 &
    until is "$3" page "$2" 2>/dev/null || ! kill -0 $!; do sleep 0.5; done
    awk "BEGIN { print $EPOCHREALTIME - $begun }"
    wait $!
    cpu_seconds "$1"
    soon is "$3" page "$2"
}

boot() {
    blixard vm restart "$1" >&2
    cpu_seconds "$1"
}

cpu_seconds() { awk '{ print ($14 + $15) / 100 }' "/proc/$(pgrep -f -- "-name $1 ")/stat"; }

"$@"
