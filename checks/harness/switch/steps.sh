# shellcheck shell=bash
# The steps of the scenario `nixos_switch`. The argument is a file with the inputs of a flake that needs no network.
set -euxo pipefail
inputs=$1
blixard=$(sed -n 's/^inputs.blixard.url = "path:\(.*\)";/\1/p' "$inputs")
own='blixard + "/checks/harness/switch'

await() {
    for _ in $(seq 60); do
        if "$@"; then return; fi
        sleep 1
    done
    return 1
}
fetch() {
    curl --fail --silent --show-error --max-time 10 localhost:8080 | grep -q page &&
        curl --fail --silent --show-error --max-time 10 -H 'Host: web.example.com' localhost | grep -q page
}
program_of() { readlink "/proc/$(systemctl show --value --property=MainPID "$1")/exe"; }
runs_current() { [ "$(program_of "$1")" = "$(readlink -f "/run/current-system/sw/bin/$2")" ]; }
all_current() { runs_current blixardd blixardd && runs_current blixard-dns blixardd && runs_current blixard-ingress haproxy; }
lives() { cat /var/lib/blixard/vms/default/{web,db}/life | xargs; }
network() { ip -oneline link | cut -d : -f 2; ip rule; ip -4 route show table all; }

# The README's commands. The edits are the inputs, the ingress, and guests that need no boot.
install_blixard() {
    mkdir infra && cd infra
    nix --extra-experimental-features 'nix-command flakes' flake init -t "path:$blixard"
    sed -i -e "/^  description/r $inputs" -e '/^  inputs = {/,/^  };/d' -e "s,./configuration.nix,($own/machine.nix\")," \
        -e "s,microvms = ,microvms = import ($own/guests.nix\") nixpkgs; unused = ," flake.nix
    sed -i 's/services.blixard.enable = true;/& services.blixard.ingress.enable = true;/' blixard.nix
    nixos-rebuild switch --flake .#alpha
    nix run .#deploy
    fetch
}

update_and_roll_back() {
    local before
    before=$(program_of blixard-ingress)
    (set +x; until [ -e ../enough ]; do fetch || echo failed; sleep 0.2; done >../failures 2>&1) &
    sed -i "s,./blixard.nix,& (import ($own/update.nix\") blixard)," flake.nix
    blixard node update --all -- nixos-rebuild switch --flake '.#{node}' --no-reexec
    await all_current
    [ "$(program_of blixard-ingress)" != "$before" ]
    nixos-rebuild switch --rollback --no-reexec
    await all_current
    [ "$(program_of blixard-ingress)" = "$before" ]
    touch ../enough
    wait
    [ -z "$(cat ../failures)" ]
    [ "$(lives)" = "started started" ]
}

# NixOS stops units in a random order, so this is repeated.
disable_and_enable() {
    local nft switch=(nixos-rebuild switch --flake .#alpha --no-reexec) enabled left
    enabled=$(readlink /run/current-system)
    nft=$(readlink -f "$(command -v nft)")
    sed -i 's/services.blixard.enable = true/services.blixard.enable = false/' blixard.nix
    for _ in 1 2 3; do
        truncate --size 0 /var/lib/blixard/vms/default/{web,db}/life
        "${switch[@]}"
        switch=("$(readlink /run/current-system)/bin/switch-to-configuration" switch)
        [ "$(lives)" = "stopped stopped" ]
        left=$(systemctl list-units --no-legend 'blixard*'; pgrep 'haproxy|blixard'; ip netns; "$nft" list tables)
        # Forwarding stays on until a reboot, so the table that limits it stays too.
        grep -q 'table inet blixard_forwarding_ipv4' <<<"$left"
        [ -z "$(sed '/blixard.forwarding/d; /^table /{/blixard/!d}' <<<"$left")" ]
        [ "$(network)" = "$original" ]
        "$enabled/bin/switch-to-configuration" switch
        await fetch
        await blixard vm start db
    done
}

original=$(network)
install_blixard
update_and_roll_back
disable_and_enable
