#!/bin/bash
# Builds two erofs images of real files for the benchmark `update`, and prints their store paths.
#
# Each Debian package of the test host becomes a store path, and so does each directory in /scratch/extra. The second
# image replaces six packages: each gets another hash, which moves it in the image, and one changed file.
set -euo pipefail
cd /scratch
mkdir store

store_path() { echo "store/$(sha256sum <<<"$1 $2" | cut -c 1-32)-$1"; }

image() {
    # These are the default flags of the guest module.
    mkfs.erofs --quiet -zlz4 -Eztailpacking -Efragments -T 0 --all-root -L nix-store --mount-point=/nix/store \
        microvm-store-disk.erofs store >&2
    nix-store --add microvm-store-disk.erofs
    rm microvm-store-disk.erofs
}

for package in $(dpkg-query --show --showformat='${Package}\n'); do
    path=$(store_path "$package" old)
    mkdir "$path"
    dpkg-query --listfiles "$package" | sed -n 's,^/usr/,,p' |
        tar -C /usr --create --no-recursion --ignore-failed-read --verbatim-files-from --files-from=- 2>/dev/null |
        tar -C "$path" --extract
done
for extra in extra/*; do
    mv "$extra" "$(store_path "${extra#*/}" old)"
done
image

for package in base-files curl dbus nftables socat wireguard-tools; do
    path=$(store_path "$package" new)
    mv "$(store_path "$package" old)" "$path"
    sed -i '1i changed' "$(find "$path" -type f -printf '%s %p\n' | sort -n | tail -n 1 | cut -d ' ' -f 2-)"
done
image
