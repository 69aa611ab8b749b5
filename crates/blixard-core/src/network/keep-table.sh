# shellcheck shell=sh
# NAME BODY LINK_BODY: loads the table `inet NAME`, and `netdev NAME` unless its body is empty. Keeps them in force until this
# process ends.
set -eu
owned="table inet $1 { flags owner; $2 }"
plain="table inet $1 { $2 }"
if [ -n "$3" ]; then
    owned="$owned; table netdev $1 { flags owner; $3 }"
    plain="$plain; table netdev $1 { $3 }"
fi

# Before nftables 1.1, an owned table makes `nft --json list ruleset` read freed memory, which would break other programs.
if nft --version | grep -Eqv ' v(0|1\.0)\.' && nft --check "$owned"; then
    # `nft` owns the table. It reads no end of file from a FIFO that it has also opened for writing.
    directory=$(mktemp -d)
    mkfifo "$directory/input"
    exec 3<>"$directory/input"
    rm -r "$directory"
    printf '%s\n' "$owned" >&3
    exec nft --interactive <&3
fi

nft "$plain"
nft monitor destroy tables | while read -r _; do
    nft list table inet "$1" >/dev/null 2>&1 || nft "$plain"
done
