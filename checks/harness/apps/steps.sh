#!/usr/bin/env bash
# The steps of the scenario `real_apps`, which runs them in this order on the host. Usage: steps.sh STEP
set -euxo pipefail
cd /root/infra

password=correct-horse-battery
remote=http://alice:$password@git.example.test/alice/notes.git

get() { curl --fail --silent --show-error --max-time 120 "$@"; }
in_guest() { blixard vm exec -n "$1" -- sh -euc "$2"; }
owners() { in_guest forge 'id gitea; stat -c %U:%G /srv/repositories/alice'; }
var_mib() { in_guest "$1" 'df -m --output=size /var | tail -n 1'; }
boot_id() { in_guest forge 'cat /proc/sys/kernel/random/boot_id'; }
status_has() { [[ $(blixard status 2>&1) =~ $1 ]]; }
status_lacks() { ! status_has "$1"; }

# Retries a command for ten minutes.
eventually() {
    local deadline=$((SECONDS + 600))
    until "$@"; do
        ((SECONDS < deadline))
        sleep 5
    done
}

deploy_version() {
    echo "$1" >version.nix
    blixard deploy "${@:2}" 2>&1 | tee /root/output >&2
}

push() {
    git -C /root/notes -c user.name=Alice -c user.email=alice@example.test commit --allow-empty --message "$1"
    git -C /root/notes push "$remote" main
}

# The login needs the database, and the clone needs the repository.
newest_commit_is() {
    local clone
    clone=$(mktemp -d)
    git clone --quiet "$remote" "$clone"
    [[ $(git -C "$clone" log -1 --format=%s) == "$1" ]]
}

has_message() { get 'ntfy.example.test/news/json?poll=1' | grep "$1"; }

# Only `deploy` waits for the ingress.
await_page() { get --retry 1200 --retry-delay 1 --retry-all-errors --output /dev/null "$1" 2>/dev/null; }

set_up_cluster() {
    printf restic | blixard secret set restic
    printf %s "$password" | blixard secret set password
    printf from-agenix | age --recipient "$(blixard vm host-key forge)" --output metrics-token.age
    nix flake lock
    blixard cluster apply
}

deploy() {
    mkdir -p /srv
    set_up_cluster
    deploy_version 1
    get git.example.test/api/healthz ntfy.example.test/v1/health
    if grep -E 'evaluation warning|warning: default/' /root/output; then false; fi
}

add_data() {
    get --header 'Authorization: Bearer from-agenix' git.example.test/metrics | grep gitea_users
    if get git.example.test/metrics; then false; fi
    # shellcheck disable=SC2016 # Gitea's user reads the secret, in the guest.
    blixard vm exec -n forge -- runuser -u gitea -- sh -c 'gitea --work-path /var/lib/gitea admin user create \
        --username alice --email alice@example.test --must-change-password=false --password "$(cat ~/password)"'
    in_guest forge '! runuser -u postgres -- cat /run/blixard-secrets/password'
    git init --initial-branch main /root/notes
    push first
    get --data first ntfy.example.test/news
}

# The agent finds the one stray file, and nothing that NixOS or the applications have written.
find_unkept_files() {
    in_guest ntfy 'mkdir -p /opt; echo data >/opt/stray'
    eventually status_has /opt/stray
    status_has disposable
    in_guest ntfy 'rm /opt/stray'
    eventually status_lacks disposable
}

has_grown() { (($(var_mib forge) > 7000)); }

grow() {
    local boot
    boot=$(boot_id)
    (($(var_mib forge) < 4096))
    # shellcheck disable=SC2016 # The guest computes the size.
    in_guest forge 'fallocate -l $(($(df --output=avail /var | tail -n 1) * 9 / 10))K /var/lib/filler'
    eventually has_grown
    in_guest forge 'rm /var/lib/filler'
    [[ $(boot_id) == "$boot" ]]
    newest_commit_is first
}

fail_migration() {
    local before code=0
    before=$(owners)
    deploy_version 2 || code=$?
    ((code == 8))
    grep 'rolled back.*migrate.service' /root/output
    blixard snapshot list forge | grep -E 'failed-update-[0-9]+'
    await_page git.example.test/api/healthz
    newest_commit_is first
    # The guest has restarted, and the repositories are outside /var.
    [[ $(owners) == "$before" ]]
    in_guest forge 'test -d /var/persistent/srv/repositories/alice'
    echo 1 >version.nix
}

restore_on_new_cluster() {
    local vm
    for vm in forge ntfy; do
        blixard vm stop "$vm"
        blixard backup create "$vm"
    done
    systemctl stop blixardd
    rm -rf /var/lib/blixard/* /nix/var/nix/gcroots/blixard /run/blixard
    systemctl start blixardd
    eventually blixard vm list
    set_up_cluster
    blixard deploy --no-wait
    eventually status_has 'backup restore (default/)?forge'
    eventually status_has 'backup restore (default/)?ntfy'
    blixard backup restore ntfy --confirm &
    blixard backup restore forge --confirm
    wait $!
    deploy_version 1
    newest_commit_is first
    has_message first
    has_grown
}

update() {
    local before
    before=$(owners)
    # The manual's steps for moving a volume's data.
    in_guest ntfy 'systemctl stop ntfy-sh; mount --mkdir --bind /var /run/state
        cp -a /var/lib/private/ntfy-sh/. /run/state/lib/private/ntfy-sh'
    deploy_version 3 --start-empty
    newest_commit_is first
    has_message first
    in_guest forge 'id aardvark'
    [[ $(owners) == "$before" ]]
    (($(var_mib ntfy) > 4500))
    has_grown
}

restart() {
    blixard backup create forge
    blixard backup create ntfy
    push second
    get --data second ntfy.example.test/news
    blixard vm restart ntfy &
    blixard vm restart forge
    wait $!
    await_page git.example.test/api/healthz
    await_page ntfy.example.test/v1/health
    newest_commit_is second
    has_message second
}

restore() {
    blixard backup restore ntfy --confirm &
    blixard backup restore forge --confirm
    wait $!
    await_page git.example.test/api/healthz
    await_page ntfy.example.test/v1/health
    newest_commit_is first
    has_message first
    if has_message second; then false; fi
    status_lacks disposable
}

roll_back() {
    local code=0
    deploy_version 4 || code=$?
    ((code == 8))
    grep 'rolled back.*ntfy-sh.service' /root/output
    has_message first
    newest_commit_is first
}

"$1"
