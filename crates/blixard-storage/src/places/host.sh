# shellcheck shell=bash
# The work on paths and file systems that the daemon's own sandbox forbids. The first argument names a function.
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

# The names in a share under which ZFS and snapper show the user's own snapshots.
users_snapshots() {
    if [ "$(stat -f -c %T "$1")" = zfs ]; then echo .zfs; fi
    if [ -d "$1/.snapshots" ] && [ "$(stat -c %d "$1/.snapshots")" != "$(stat -c %d "$1")" ]; then echo .snapshots; fi
}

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

# Prints the mount point of a path, whether it has data, and each argument without links.
locate() {
    local real path user="" others=()
    real=$(realpath -m "$1")
    mapfile -t others < <(grep -sLE '/(blixardd|blixard-vm-[^/]*)\.service' /proc/[0-9]*/cgroup)
    if [[ $1 == */ ]]; then
        [ -d "$real" ] || fail "the directory does not exist; create it, or mount its file system"
        # virtiofsd makes its share its root.
        for path in "${others[@]/cgroup/root}"; do if [ "$path" -ef "$real" ]; then user=$path; fi; done
        mount_of TARGET "$real"
    else
        [ -d "${real%/*}" ] || fail "its directory does not exist; create it, or mount its file system"
        # Only QEMU locks its images. The mode of a descriptor's link shows whether it can write.
        user=$(find "${others[@]/cgroup/fd}" -perm -200 -lname "${real//[][*?\\]/?}" -print -quit 2>/dev/null || true)
        mount_of TARGET "${real%/*}"
    fi
    IFS=/ read -r _ _ user _ <<<"$user"
    [ -z "$user" ] || fail "process $user has it open; stop the guest that uses it, as with \`systemctl stop microvm@NAME\`"
    if [ -e "$real" ] && [ -z "$(find "$real" -maxdepth 0 -empty)" ]; then echo used; else echo empty; fi
    echo "$real"
    # The file server of another VM's share may be down.
    for path in "${@:2}"; do timeout -s KILL 10 realpath -m "$path" || echo "$path"; done
}

# Prints nothing for a directory that cannot be frozen. Otherwise prints its mount point, its subvolume and its path in that.
inspect() {
    local real kind mount path nested subvolume
    real=$(realpath -e "$1")
    kind=$(mount_of FSTYPE "$real") mount=$(mount_of TARGET "$real")
    path=$(realpath -ms "$(mount_of FSROOT "$real")/${real#"$mount"}")
    while IFS= read -r nested; do
        case $nested/ in
        "$real"/.zfs/* | "$real"/.snapshots/*) ;;
        "$real"/?*) fail "it contains the file system or subvolume $nested, which a snapshot would omit; move that out of it" ;;
        esac
    done < <(
        printf '%b\n' "$(findmnt -rn -o TARGET)"
        # The root of a subvolume has this inode.
        if [ "$kind" = btrfs ]; then find "$real" -mindepth 1 -xdev -type d -inum 256 2>/dev/null; fi
    )
    if [ "$kind" = zfs ]; then
        printf '%s\n' "$mount" "" "$path"
    elif [ "$kind" = btrfs ] && [ "$path" != / ]; then
        open_top "$mount"
        subvolume=$path
        while [ -n "$subvolume" ] && [ "$(stat -c %i "$top$subvolume")" != 256 ]; do subvolume=${subvolume%/*}; done
        printf '%s\n' "$mount" "$subvolume" "${path#"$subvolume"}"
    fi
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
    echo >&0
    echo "$EPOCHSECONDS"
}

# Takes a mount point, an ID and a name for this use, and prints where the snapshot is mounted.
attach() {
    local dir=$mounts/$2.$3 options=ro,nosuid,nodev,noexec
    install -d -m 700 $mounts
    mkdir -p "$dir"
    if mountpoint -q "$dir"; then
        :
    elif [ "$(mount_of FSTYPE "$1")" = zfs ]; then
        mount -i -t zfs -o $options "$(mount_of SOURCE "$1")@$2" "$dir"
    else
        mount -t btrfs -o "$options,subvol=.blixard/$2" "$(mount_of SOURCE "$1")" "$dir"
    fi 2>/dev/null || fail "its snapshot $2 is missing; mount its file system, or choose another copy"
    echo "$dir"
}

detach() {
    local dir
    for dir in "$@"; do
        if mountpoint -q "$dir"; then umount --lazy "$dir"; fi
        rmdir "$dir"
    done
}

# Takes a mount point and an ID. A snapshot whose file system is gone counts as removed.
destroy() {
    local name
    detach "$mounts/$2".*
    case $(mount_of FSTYPE "$1") in
    zfs)
        name=$(mount_of SOURCE "$1")@$2
        if zfs list "$name" &>/dev/null; then zfs destroy -d "$name"; fi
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

give() { [ "$(stat -c %u:%g "$1")" = "$2" ] || chown -hR "$2" "$1"; }

remove() { rm -rf "$@"; }

# For a copy that nothing changes.
duplicate() { cp -alT "$1" "$2" && sync -f "$2"; }

# The following run confined, and see only the directories `from` and `to`.

# A guest must not get a device, a setuid program or a file capability onto its host, not even through a copy.
transfer() {
    rsync --archive --hard-links --acls --xattrs --sparse --numeric-ids --modify-window=-1 --delete --no-devices --chmod=Fug-s \
        --filter='-x! user.*' --quiet "$@" from/ to/
    sync -f to
}

copy() {
    # cp can use reflinks, but fails on a device.
    if cp -aT --reflink=auto from to 2>/dev/null; then sync -f to; else transfer; fi
}

restore() {
    local name excluded=() pruned=()
    for name in $(users_snapshots to); do excluded+=("--exclude=/$name") pruned+=(-path "./$name" -prune -o); done
    command -v rsync >/dev/null || fail "rsync is not installed on this node; install it"
    # rsync would trust a size and a modification time, which the guest chooses. It cannot choose an inode and its change time.
    versions() { (cd "$1" && find . -xdev "${pruned[@]}" -type f -printf '%i:%C@ %p\0' | sort -z); }
    comm -z -13 <(versions from) <(versions to) | cut -z -d ' ' -f 2- | (cd to && xargs -0 rm -f)
    transfer "${excluded[@]}"
}

# The archive is on standard input.
extract() {
    tar --extract --directory=to --numeric-owner --preserve-permissions --acls --xattrs --xattrs-include='user.*'
    [ -n "$(ls -A to)" ] || fail "the import has no files; import a directory with \`--replace\`"
    find to -type f -perm /6000 -exec chmod ug-s {} +
    sync -f to
}

"$@"
