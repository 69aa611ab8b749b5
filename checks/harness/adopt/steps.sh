# shellcheck shell=bash
# The steps of the scenario `adopt_microvm_nix`. The argument is the directory `files` of default.nix.
# shellcheck source=/dev/null
. /root/lib.sh
files=$1 server=/root/infra#nixosConfigurations.server

switch() { "$1/bin/switch-to-configuration" test; }
boots() { curl -fsS --max-time 10 "${@:2}" "$1"/{pages,disk}/boots | uniq -c | awk '{ print $1 / 2 }'; }
# Both files have one equal line for each boot.
serves() {
    for _ in $(seq 9); do soon is "$1" boots 10.83.0.2 2>/dev/null && break; done
    is "$1" boots 10.83.0.2 || { curl -fsS 10.83.0.2/pages/boots >&2 && false; }
}

start() {
    readlink /run/current-system >original
    btrfs_at /tank
    btrfs subvolume create /tank/wiki
    install -d -o microvm -g kvm /tank/images
    systemctl start microvms.target
    serves 1
}

check() {
    switch "$files/installed"
    install -Dm644 "$files/flake.nix" -t infra
    nix flake lock ./infra
    blixard deploy --dry-run $server >plan 2>&1
    is "$(grep -o 'services.blixard.settings.*' server.nix)" sed -n 's/^ *services.blixard/services.blixard/p' plan
}

move() {
    systemctl stop microvm@wiki
    switch "$files/prepared"
    blixard deploy $server
    serves 2
}

protect() {
    sed -i 's/inputs 2/inputs 3/' infra/flake.nix
    echo password | blixard secret set restic
    blixard cluster apply ./infra
    blixard deploy $server
    serves 3
    is 3 boots localhost -H 'Host: wiki.example.test'
    blixard backup create wiki
    for path in pages disk; do blixard backup cp wiki /srv/$path/boots $path; cmp $path /tank/wiki/boots; done
}

reorder() {
    slot=$(curl -fsS 10.83.0.2/slot)
    sed -i 's/inputs 3/inputs 4/' infra/flake.nix
    blixard deploy $server
    serves 4
    curl -fsS 10.83.0.2/slot | grep -vF "${slot%/*}"
}

go_back() {
    blixard vm delete --yes wiki
    switch "$(cat original)"
    systemctl restart microvms.target
    serves 5
}

for step in start check move protect reorder go_back; do $step; done
