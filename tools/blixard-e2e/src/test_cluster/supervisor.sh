# The supervisor of a test cluster: PID 1 of its own PID, mount and network namespaces.
#
# Creates the bridge and runs every host as a child. When it exits, the kernel kills the PID namespace and thus every
# host. Reads one command per line from standard input: `boot HOST` or `end`. EOF is the same as `end`.
#
# Environment: WORLD (the cluster's directory), CGROUPS (its cgroup), IMAGE (the image's directory).
set -u

exec 9>"$WORLD/lock"
flock --nonblock 9 || { echo "another supervisor owns this cluster"; exit 1; }

mount -t tmpfs tmpfs /run && mkdir -p /run/systemd /run/lock || exit 1
ip link set lo up && ip link add br0 type bridge && ip link set br0 up || exit 1
# With an address on the bridge, the test process's tools can reach the hosts.
ip address add 10.77.0.254/24 dev br0 || exit 1

# Runs one host until it exits. It enters its own cgroup first: hosts started from one cgroup would share `payload`, and
# killing one would kill the other.
launch() {
    local host=$1 directory=$WORLD/$1
    mkdir -p "$CGROUPS/$host" && echo 0 >"$CGROUPS/$host/cgroup.procs" || exit 1
    mount -t overlay overlay -o "lowerdir=$IMAGE,upperdir=$directory/upper,workdir=$directory/work" "$directory/root" || exit 1
    export SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1
    # `cargo xtask coverage` collects profiles below /dev, which stays writable in sandboxed units.
    local coverage=()
    if [[ -n ${BLIXARD_COVERAGE_DIR:-} ]]; then
        coverage=("--bind=$BLIXARD_COVERAGE_DIR:/dev/coverage" "systemd.setenv=LLVM_PROFILE_FILE=/dev/coverage/%m%c.profraw")
    fi
    # A NixOS host starts with its own program, and ignores the arguments for coverage.
    local start=(--boot "${coverage[@]}")
    if [[ -e $directory/init ]]; then
        start=("$(<"$directory/init")")
    fi
    # On a busy machine, the kernel may not yet have removed the link of the host's previous boot.
    ip link delete "vb-$host" 2>/dev/null
    exec systemd-nspawn --quiet --directory="$directory/root" --machine="$host" --register=no \
        --keep-unit --network-bridge=br0 --capability=all --resolv-conf=off --timezone=off \
        --link-journal=no --console=pipe "${start[@]}"
}
export -f launch

echo ready
exec >>"$WORLD/supervisor.log" 2>&1

while IFS=' ' read -r order host; do
    case $order in
    boot)
        unshare --mount --propagation private bash -c 'launch "$1"' launch "$host" \
            </dev/null >>"$WORLD/$host/console.log" 2>&1 9>&- &
        ;;
    *) break ;;
    esac
done

# `-1` signals every other process in this PID namespace.
kill -KILL -1
for _ in {1..250}; do
    grep -qx 'populated 0' "$CGROUPS/cgroup.events" && break
    sleep 0.02
done
find "$CGROUPS" -depth -type d -exec rmdir {} \;
rm -rf --one-file-system "$WORLD"
