# shellcheck shell=bash
# The steps of `version_11.rs`. They run on the node n1.
# shellcheck source=/dev/null
. /root/lib.sh

data_files() {
    printf '%s/note\n' /var/lib/blixard/shares/default/"$1"/var.*
    echo "/tank/images/$1.img"
    if [ "$1" = files ]; then echo /tank/media/note; fi
}
# write VM WORD
write() { for file in $(data_files "$1"); do echo "$2" | dd of="$file" conv=notrunc status=none; done; }
contains() { for file in $(data_files "$1"); do is "$2" head -n 1 "$file"; done; }
invocations() { systemctl show -P InvocationID blixard-vm-default-{files,hub,app}-run; }
switch_to() {
    echo "{ version = \"$1\"; }" >switching/settings.nix
    blixard deploy ./switching
    is "$1 on one" blixard vm exec -n app -- blixard-switch show
}

prepare_host() {
    mkdir -p /tank/{images,media} /etc/systemd/system/blixardd.service.d
    printf '[Service]\nReadWritePaths=/tank/images\n' >/etc/systemd/system/blixardd.service.d/images.conf
    ip link add home up type bridge
}

set_up() {
    install -Dt version-11 flake.nix runner.nix
    blixard deploy ./version-11
    write files current
    blixard vm stop copied
    write copied snapshot
    blixard snapshot create copied released
    write copied backup
    blixard backup create copied
    switch_to one
    switch_to two
    invocations >original-runs
    is 3 grep -c . original-runs
}

# The comment makes the daemon evaluate the flakes again. It must compute the release's specs from them.
redeploy() {
    for flake in version-11 switching; do
        echo '# edited' >>$flake/flake.nix
        lacks ': changed' blixard plan ./$flake
        blixard deploy ./$flake
    done
    is "$(<original-runs)" invocations
    contains files current
}

use_after_upgrade() {
    soon has machine_version=13 journalctl --unit blixardd
    redeploy
    switch_to three
    is "$(<original-runs)" invocations
    blixard snapshot restore copied released --confirm
    contains copied snapshot
    blixard backup restore copied --confirm
    contains copied backup
    blixard vm stop files
    mkdir /srv/release-4/locks
    chown -R --reference=/srv/backups /srv/release-4
    blixard backup restore files --repository release-4 --confirm
    contains files second
    blixard vm start files
}

"$1"
