# shellcheck shell=bash
# Runs the tools that snapshot, mount and copy a share. The first argument names a function. What is kept or deleted is
# decided in `survey.rs` and `restore/plan.rs`.
#
# A "frozen" directory is a snapshot of the ZFS dataset or the btrfs subvolume that contains a share. Its ID begins with
# `blixard-`. On btrfs it is in `.blixard` at the top of the file system, where no guest sees it.
set -euo pipefail
shopt -s nullglob
PATH=$PATH:/run/current-system/sw/bin:/usr/sbin
mounts=/run/blixard-frozen

fail() {
    echo "$1" >&2
    exit 1
}

# Prints a column of findmnt for the mount that has a path.
mount_of() { printf '%b\n' "$(findmnt -rnv -o "$1" -T "$2" | tail -n 1)"; }

# Makes $top a handle for the top of the btrfs at a mount point. It is mounted only while this shell runs.
open_top() {
    local dir handle
    install -d -m 700 $mounts
    dir=$(mktemp -d $mounts/top.XXXXXX)
    mount -t btrfs -o subvolid=5 "$(mount_of SOURCE "$1")" "$dir"
    exec {handle}<"$dir"
    umount --lazy "$dir"
    rmdir "$dir"
    top=/proc/self/fd/$handle
}

# Takes a mount point, a subvolume and an ID for each directory. The guest may be paused between the two lines that this writes
# to the socket on standard input, so all other work comes first.
freeze() {
    local steps=() step
    while [ $# -gt 0 ]; do
        if [ "$(mount_of FSTYPE "$1")" = zfs ]; then
            printf -v step 'zfs snapshot %q' "$(mount_of SOURCE "$1")@$3"
            zpool sync "$(mount_of SOURCE "$1" | cut -d / -f 1)"
        else
            open_top "$1"
            install -d -m 700 "$top/.blixard"
            printf -v step 'btrfs -q subvolume snapshot -r %q %q' "$top$2/" "$top/.blixard/$3"
            sync -f "$1"
        fi
        steps+=("$step")
        shift 3
    done
    echo >&0
    read -r || exit 0
    echo "$EPOCHSECONDS"
    for step in "${steps[@]}"; do eval "$step"; done
    # If the daemon has stopped waiting, it knows the reason.
    echo >&0 || exit 0
    echo "$EPOCHSECONDS"
}

# Takes a mount point, a subvolume and an ID, and makes a writable snapshot. On ZFS that is a clone below the dataset, whose
# properties it inherits.
branch() {
    local name
    if [ "$(mount_of FSTYPE "$1")" = zfs ]; then
        name=$(mount_of SOURCE "$1")
        zfs snapshot "$name@$3"
        zfs clone -o mountpoint=legacy -o snapdir=hidden "$name@$3" "$name/$3"
    else
        open_top "$1"
        install -d -m 700 "$top/.blixard"
        btrfs -q subvolume snapshot "$top$2/" "$top/.blixard/$3"
    fi
}

# Takes a mount point, an ID, a name for this use and `ro` or `rw`, and prints where the snapshot is mounted.
attach() {
    local dir=$mounts/$2.$3 options=$4,nosuid,nodev,noexec,noatime separator=@
    install -d -m 700 $mounts
    mkdir -p "$dir"
    if [ "$4" = rw ]; then separator=/; fi
    if mountpoint -q "$dir"; then
        :
    elif [ "$(mount_of FSTYPE "$1")" = zfs ]; then
        mount -i -t zfs -o "$options" "$(mount_of SOURCE "$1")$separator$2" "$dir"
    else
        mount -t btrfs -o "$options,subvol=.blixard/$2" "$(mount_of SOURCE "$1")" "$dir"
    fi 2>/dev/null || { rmdir "$dir" && fail "its snapshot $2 is missing; mount its file system, or choose another copy"; }
    echo "$dir"
}

detach() {
    local dir
    for dir in "$@"; do
        if mountpoint -q "$dir"; then umount --lazy "$dir"; fi
        rmdir "$dir"
    done
}

# Takes a mount point and an ID. A snapshot counts as removed if another file system has taken the place of its own.
destroy() {
    local name
    detach "$mounts/$2".*
    mountpoint -q "$1" || fail "it is not mounted, so its snapshot $2 cannot be deleted"
    case $(mount_of FSTYPE "$1") in
    zfs)
        name=$(mount_of SOURCE "$1")
        # The clone stays busy for a moment after it is unmounted.
        if zfs list "$name/$2" &>/dev/null; then zfs destroy -r "$name/$2" || { sleep 2 && zfs destroy -r "$name/$2"; }; fi
        if zfs list "$name@$2" &>/dev/null; then zfs destroy -d "$name@$2"; fi
        ;;
    btrfs)
        # This command resolves its path, so it cannot use a handle.
        install -d -m 700 $mounts
        # shellcheck disable=SC2016
        unshare --mount sh -ec 'mount -t btrfs -o subvolid=5 "$1" "$2"
            [ ! -e "$2/.blixard/$3" ] || btrfs -q subvolume delete "$2/.blixard/$3"' sh "$(mount_of SOURCE "$1")" $mounts "$2"
        ;;
    esac
}

# A subvolume of its own keeps a snapshot from holding on to other files.
create() {
    rm -rf "$1"
    btrfs -q subvolume create "$1" 2>/dev/null || mkdir "$1"
    chmod 755 "$1"
}

remove() { rm -rf "$@"; }

# For a copy that nothing changes.
duplicate() { cp -alT "$1" "$2" && sync -f "$2"; }

# The following run confined, and see only the directories `from` and `to`.

# A guest must not get a device, a setuid program or a file capability onto its host, not even through a copy.
transfer() {
    rsync --archive --hard-links --acls --xattrs --sparse --numeric-ids --modify-window=-1 --no-devices --chmod=Fug-s \
        --filter='-x! user.*' --quiet "$@" from/ to/
    sync -f to
}

# This and the next take rsync's options for the excluded names.
copy() {
    # cp can use reflinks, but fails on a device. It reports a lost attribute only if those are named.
    if [ $# = 0 ] && cp -aT --preserve=xattr --reflink=auto from to 2>/dev/null; then sync -f to; else transfer --ignore-times "$@"; fi
}

# Writes only the changed blocks of a file, so that the others stay shared with its snapshots.
update() { transfer --inplace --no-whole-file "$@"; }

# du fails if a running guest removes a file, but still prints the sum.
measure() {
    for unit in --block-size=1M --inodes; do
        du --summarize --one-file-system "$unit" to 2>/dev/null | cut -f 1 || true
    done
}

# The archive is on standard input.
extract() {
    tar --extract --directory=to --numeric-owner --preserve-permissions --acls --xattrs --xattrs-include='user.*'
    [ -n "$(ls -A to)" ] || fail "the import has no files; import a directory with \`--replace\`"
    find to -type f -perm /6000 -exec chmod ug-s {} +
    sync -f to
}

"$@"
