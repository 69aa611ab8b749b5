# shellcheck shell=bash
# The functions that transcripts use.

# policy JSON: applies JSON as the output `blixard.cluster` of a flake.
policy() {
    mkdir -p policy
    echo "$1" >policy/cluster.json
    blixard cluster apply ./policy "${@:2}"
}

# configure nN [SETTING...]: configures a real daemon that listens on 127.0.0.N.
configure() {
    cat >"$1.toml" <<EOF
node.name = "$1"
storage = { data_dir = "$PWD/$1", gc_below_mib = 0 }
api.socket = "$PWD/$1-run/socket"
cluster.listen = "127.0.0.${1#n}:7440"
fencing.profile = "relaxed"
host.state_dir = "$PWD/$1"
nix.gc_roots = "$PWD/$1-roots"
EOF
    printf '%s\n' "${@:2}" >>"$1.toml"
}

# daemon nN [ARGUMENT...]: runs blixardd in the foreground.
daemon() {
    blixardd --config "$1.toml" "${@:2}"
}

# start nN [ARGUMENT...]: starts the daemon, and returns when it is ready.
start() {
    : >"$1.log"
    blixardd --config "$1.toml" "${@:2}" &>>"$1.log" &
    echo $! >"$1.pid"
    until grep -q -e "blixardd is ready" -e "until it rejoins" "$1.log"; do
        kill -0 $! || { cat "$1.log" && return 1; }
        sleep 0.05
    done
}

# stop nN [SIGNAL]: returns when the daemon has exited.
stop() {
    local pid
    pid=$(<"$1.pid")
    kill -s "${2:-TERM}" "$pid"
    tail -f -s 0.02 --pid "$pid" /dev/null
}

# on nN ARGUMENT...: runs blixard on that node.
on() {
    blixard --socket "$1-run/socket" "${@:2}"
}

# join nN [OPTION...]: starts the daemon with a token from n1.
join() {
    start "$1" --join "$(on n1 -q cluster token create "${@:2}")"
}

# await FILE PATTERN: returns when the file has a matching line.
await() {
    until grep -qs "$2" "$1"; do sleep 0.05; done
}

# alice ARGUMENT...: runs blixard as the Unix account alice of the node with fake VMs.
alice() {
    blixard --socket alice.sock "$@"
}

# streams ARGUMENT...: runs blixard. Prints its standard output, and then its standard error with the prefix "stderr: ".
streams() {
    local status=0
    blixard "$@" 2>/run/stderr || status=$?
    sed 's/^/stderr: /' /run/stderr
    return "$status"
}

# json ARGUMENT...: runs blixard, and prints its JSON result on one line.
json() {
    blixard --json "$@" | paste -s -d ' '
}

# names ARGUMENT...: prints the result of a list as `[NAME ...]`.
names() {
    blixard --quiet "$@" | paste -s -d ' ' | sed 's/.*/[&]/'
}

# exits STATUS COMMAND...: runs the command, and fails unless it exits with that status.
exits() {
    local status=0
    "${@:2}" || status=$?
    if ((status != $1)); then
        echo "exit status $status instead of $1: ${*:2}"
        return 1
    fi
}

# get PORT PATH [HEADER...]: prints the response to an HTTP request on loopback.
get() {
    exec 3<>"/dev/tcp/127.0.0.1/$1"
    printf '%s\r\n' "GET $2 HTTP/1.1" "Host: 127.0.0.1:$1" "Connection: close" "${@:3}" "" >&3
    cat <&3
}

# write VM TEXT: writes to the start of the VM's volume, as its guest would.
write() {
    printf %s "$2" | dd of="n1/vms/default/$1/data.img" conv=notrunc status=none
}

# contents VM: prints the start of the VM's volume.
contents() {
    echo "contents: $(head -c 5 "n1/vms/default/$1/data.img")"
}

# qemu VM IMAGE...: gives a running VM on n1 a real QEMU with these disks, but without a machine.
qemu() (
    group=/sys/fs/cgroup/blixard.slice/blixard-default.slice/blixard-vm-default-$1-run.service
    mkdir -p "$group"
    mkfifo "$HOME/$1.in"
    : >"$HOME/$1.out"
    drives=()
    for image in "${@:2}"; do
        drives+=(-drive "id=${image%.img},if=none,format=raw,file=$image")
    done
    cd "n1/vms/default/$1" || exit
    qemu-system-x86_64 -machine none -display none "${drives[@]}" -qmp unix:qmp.sock,server,nowait \
        -monitor "pipe:$HOME/$1" &>"$HOME/$1.log" &
    echo $! >"$group/cgroup.procs"
    await "$HOME/$1.out" "(qemu)"
)

# monitor VM COMMAND: runs a command in the monitor of that QEMU, and prints its result.
monitor() {
    local before
    before=$(grep -c "(qemu)" "$1.out")
    echo "$2" >"$1.in"
    until (($(grep -c "(qemu)" "$1.out") > before)); do sleep 0.05; done
    tail -n 2 "$1.out" | { grep -v "(qemu)" || true; }
}

# fill VM DISK LETTER: writes to the start of a disk through that QEMU, as its guest would.
fill() {
    monitor "$1" "qemu-io $2 \"write -P $(printf %d "'$3") 0 4k\""
}

# quit VM: ends that QEMU.
quit() {
    local processes=/sys/fs/cgroup/blixard.slice/blixard-default.slice/blixard-vm-default-$1-run.service/cgroup.procs
    echo quit >"$1.in"
    tail -f -s 0.02 --pid "$(<"$processes")" /dev/null
    rm "$processes" "$1.in"
}
