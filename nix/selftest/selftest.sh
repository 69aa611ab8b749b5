#!/usr/bin/env bash
# Checks a cluster with throwaway guests, through ordinary commands. See docs/manual/selftest.md.
# default.nix sets SELFTEST_FLAKE.
set -euo pipefail

USAGE='usage: nix run blixard#selftest -- [--tenant NAME] [--repository NAME]'
SELECTOR=blixard-selftest=true
FILE=/srv/data/sample
# The tunnel needs a moment after a host has got its first VM.
TUNNEL_WAIT_S=20

tenant=selftest
repository=
while (($#)); do
    case $1 in
    --tenant | --repository)
        if (($# < 2)); then echo "error: $1 needs a value" >&2 && exit 2; fi
        printf -v "${1#--}" %s "$2"
        shift 2
        ;;
    -h | --help) echo "$USAGE" && exit ;;
    *) printf 'error: unknown argument %q\n%s\n' "$1" "$USAGE" >&2 && exit 2 ;;
    esac
done

count_guests() { blixard vm list --json --tenant "$tenant" --selector $SELECTOR | jq '.vms | length'; }
delete=(blixard vm delete --tenant "$tenant" --selector "$SELECTOR" --volumes --confirm)

leftover=$(count_guests)
if ((leftover > 0)); then
    echo "error: another self-test is running, or was killed" >&2
    echo "hint: if none is running, remove its VMs with \`${delete[*]}\`" >&2
    exit 6
fi

work=$(mktemp -d)
# The first guest, once a backup of it may exist.
backed_up=

delete_backups() {
    local id ids
    ids=$(blixard backup list "$backed_up" --repository "$repository" --quiet) || return
    for id in $ids; do
        blixard backup delete "$backed_up" "$id" --repository "$repository" --confirm || return
    done
}

delete_guests() {
    if [[ $(count_guests) == 0 ]]; then return; fi
    # A guest that is still booting would ignore a request to shut down.
    blixard vm stop --tenant "$tenant" --selector $SELECTOR --force --no-wait || true
    "${delete[@]}"
}

clean_up() {
    local status=$?
    # A second Ctrl-C must not leave guests behind.
    trap '' INT TERM HUP
    if [[ -n $backed_up ]] && ! delete_backups >"$work/log" 2>&1; then
        echo "warning: a backup may remain; see \`blixard backup list $backed_up --repository $repository\`" >&2
    fi
    if ! delete_guests >"$work/log" 2>&1; then
        cat "$work/log" >&2
        echo "hint: remove the guests with \`${delete[*]}\`" >&2
        status=8
    fi
    rm -rf "$work"
    exit "$status"
}
trap clean_up EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP

report() { printf '%-8s %-9s %s\n' "$@"; }

# step NAME FUNCTION: prints the time that it took, or else its output.
step() {
    local started=$SECONDS status
    # As a condition, the function would run without `set -e`.
    set +e
    (set -e && "$2") >"$work/log" 2>&1
    status=$?
    set -e
    if ((status)); then
        report failed "$1" "$((SECONDS - started)) s"
        tail -n 30 "$work/log"
        exit 8
    fi
    report ok "$1" "$((SECONDS - started)) s"
}

in_guest() { blixard vm exec --no-stdin "$1" -- sh -ec "$2"; }
checksum() { in_guest "$1" "sha256sum <$FILE"; }
write_sample() { in_guest "$1" "head -c 8M /dev/urandom >$FILE; chmod 644 $FILE; sync"; }
same() { [[ $1 == "$2" ]] || { echo "the data differs $3" && false; }; }

# await_status VM PATTERN
await_status() {
    local status limit started=$SECONDS
    until status=$(blixard vm show "$1" --json | jq --raw-output .status) && [[ $status =~ ^($2)$ ]]; do
        case $status in
        failed | unhealthy) limit=0 ;;
        # Its host may have no room.
        pending) limit=60 ;;
        *) limit=1800 ;;
        esac
        if ((SECONDS - started >= limit)); then
            blixard vm show "$1"
            return 1
        fi
        sleep 1
    done
}

build() { blixard deploy --no-wait "path:$work/flake"; }

# Hosts set their tunnel up only for guests that they run.
tunnel() {
    local vm deadline
    for vm in "${vms[@]}"; do await_status "$vm" 'running|healthy'; done
    deadline=$((SECONDS + TUNNEL_WAIT_S))
    until blixard network check >"$work/check" 2>&1; do
        if ((SECONDS > deadline)); then cat "$work/check" && return 1; fi
        sleep 2
    done
}

boot() {
    local vm
    # This changes nothing, and waits for the guests.
    blixard deploy "path:$work/flake"
    for vm in "${vms[@]}"; do write_sample "$vm"; done
}

# Each guest downloads the next one's file, by its name.
network() {
    local index next copy
    for index in "${!vms[@]}"; do
        next=${vms[(index + 1) % ${#vms[@]}]}
        copy=$(in_guest "${vms[index]}" "curl -fsS --connect-timeout 30 --max-time 300 -o /tmp/copy http://${next#*/}.$tenant.internal/sample; sha256sum </tmp/copy")
        same "$copy" "$(checksum "$next")" "after a download from $next"
    done
}

snapshot() {
    local before
    before=$(checksum "$first")
    blixard snapshot create "$first" selftest
    write_sample "$first"
    blixard snapshot restore "$first" selftest --confirm
    await_status "$first" healthy
    same "$(checksum "$first")" "$before" 'after the restore'
}

backup() {
    local copy
    blixard backup create "$first" --repository "$repository"
    copy=$(blixard backup cp "$first" $FILE - --repository "$repository" | sha256sum)
    same "$copy" "$(checksum "$first")" 'in the backup'
    blixard backup verify "$first" --repository "$repository"
    # After the move, the guest's host would have another directory of that name.
    delete_backups
}

move() {
    local before
    before=$(checksum "$first")
    blixard vm move "$first"
    await_status "$first" healthy
    in_guest "$first" 'echo 3 >/proc/sys/vm/drop_caches'
    same "$(checksum "$first")" "$before" 'after the move'
}

# One guest for each ready host. The first may also run on one other host of its kind.
mkdir "$work/flake"
cp "$SELFTEST_FLAKE" "$work/flake/flake.nix"
blixard node list --json | jq --arg tenant "$tenant" '
    [.nodes[] | select(.state == "ready" and (.roles | index("host"))) | { host: .node, system: .facts.system, kvm: .facts.kvm }]
    | sort_by(.host) as $hosts
    | [$hosts[1:][] | select(.system == $hosts[0].system and .kvm == $hosts[0].kvm) | .host][:1] as $targets
    | { $tenant, vms: [$hosts | to_entries[] | .value + { name: "blixard-selftest-\(.key + 1)", targets: (if .key == 0 then $targets else [] end) }] }
' >"$work/flake/plan.json"
plan() { jq --raw-output "$1" "$work/flake/plan.json"; }
mapfile -t vms < <(plan '.tenant + "/" + .vms[].name')
if ((${#vms[@]} == 0)); then
    echo 'error: no host is ready' >&2
    echo "hint: run \`blixard status\`" >&2
    exit 8
fi
first=${vms[0]}
has_network=$(blixard cluster network status --json | jq .enabled)

plan '"testing " + ([.vms[] | .host + (if .kvm then "" else " (emulated, without KVM)" end)] | join(", "))'
step build build
if [[ $has_network == true ]]; then step tunnel tunnel; fi
step boot boot
if [[ $has_network == true ]]; then step network network; else report skipped network 'the cluster network is off'; fi
step snapshot snapshot
if [[ -n $repository ]]; then
    backed_up=$first
    step backup backup
    backed_up=
else
    report skipped backup 'name a declared repository with --tenant and --repository'
fi
if [[ -n $(plan '.vms[0].targets[]') ]]; then step move move; else report skipped move 'it needs a second host of the same kind'; fi
