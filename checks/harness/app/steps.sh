# shellcheck shell=bash disable=SC2016
# The steps of the scenarios `dev` and `dev_isolation`, and of `cargo xtask bench dev`. The argument names one.
# shellcheck source=/dev/null
. /root/lib.sh
log=/root/dev.log
directory=/home/alice/app
reaches_outside='timeout 20 bash -c ": </dev/tcp/10.77.0.1/8099"'

# become USER SCRIPT: runs the script in the flake's directory, in place of this process.
become() {
    exec setpriv --reuid "$1" --regid users --init-groups env --ignore-environment HOME="/home/$1" USER="$1" \
        XDG_RUNTIME_DIR="/run/user/$(id -u "$1")" /run/current-system/sw/bin/bash -lec "cd $directory; $2"
}
alice() { (become alice "$1"); }
# within SECONDS COMMAND...
within() {
    local end=$((SECONDS + $1))
    until "${@:2}" >/dev/null 2>&1; do
        [ $SECONDS -lt $end ] || { tail -n 40 $log >&2 && "${@:2}"; }
        sleep 0.5
    done
}
says() { grep -qF -- "$1" $log; }
# Waits for the end of a deployment, which must have these words.
settles() {
    within 2400 grep -qE 'watching the flake|the deployment has failed|^error: the private' $log
    says "${1:-watching the flake}" || { tail -n 40 $log >&2 && false; }
}
# start [ASSIGNMENTS [ARGUMENTS]]: a background job of a script would ignore SIGINT.
start() {
    : >$log
    become alice "exec env --default-signal ${1:-} nix run .#dev -- ${2:-}" >>$log 2>&1 </dev/null &
    dev=$!
}
has_no_process() { ! pgrep -fa 'blixard-dev|pasta' && [ -z "$(find /sys/fs/cgroup -path '*user@*/node/*' -name cgroup.procs -exec cat {} +)" ]; }
stop() {
    kill "-${1:-INT}" "$dev"
    wait "$dev" || [ "${1:-}" = KILL ]
    within 10 has_no_process
}
edit() {
    : >$log
    alice "$1"
}
page() { curl --silent --fail --max-time 60 "$@"; }

prepare() {
    soon systemctl is-active "user@$(id -u alice)"
    soon blixard status
    systemd-run -q --unit=outside /usr/libexec/python3 -m http.server --bind 10.77.0.1 8099
}

from_template() {
    install -d -o alice $directory
    alice 'nix flake init -t "$(cat /etc/blixard-flake)#app"
        sed -i -e "/^  inputs = {/,/^  };/d" -e "/^  description/r /etc/flake-inputs" flake.nix
        git init -q; git add .; nix flake lock'
}

visitor() { page "$1" | grep -oP "^$2! You are visitor \K[0-9]+"; }

readme() {
    local before
    # Something else has the published port.
    systemd-run -q --unit=squatter /usr/libexec/python3 -m http.server --bind 127.0.0.1 8080
    start
    settles
    says "QEMU emulates the guests"
    says "default/web: http://localhost:8081"
    # An emulated guest is healthy before Python has started.
    within 900 visitor localhost:8081 Hello
    is 127.0.0.1:8081 sh -c "ss -Hltn 'sport = 8081' | awk '{ print \$4 }'"
    within 300 says '"GET / HTTP/1.1" 200'
    has default/db alice 'nix run .#dev -- vm list'
    has "password authentication failed" alice 'nix run .#dev -- vm exec db -- env PGPASSWORD=guess psql -h db -U app -c ""'
    alice "nix run .#dev -- vm exec db -- $reaches_outside" && return 1

    edit 'echo "{" >>vms/web.nix'
    settles "the deployment has failed"
    before=$(visitor localhost:8081 Hello)

    edit 'git show :vms/web.nix | sed "s/publish = 8080;/& domains = [ \"app.example.org\" ];/" >~/web.nix
        sed -i "\$s/}/blixard.vm.network.allowTo = [ \"10.77.0.1\" ]; }/" ~/web.nix
        sed -i s/Hello/Greetings/ app.py; mv ~/web.nix vms'
    settles
    says "default/web: http://app.example.org.localhost:8082"
    within 900 visitor localhost:8081 Greetings
    [ "$(visitor app.example.org.localhost:8082 Greetings)" -gt "$before" ]
    alice "nix run .#dev -- vm exec web -- $reaches_outside"
    stop
    lacks web blixard vm list
}

sandbox() {
    local status=0
    echo "cat; ip -4 address | grep -q 10.213 && ! $reaches_outside || exit
        ! touch .git/hooks/planted 2>/dev/null && touch .envrc || exit
        chmod 777 .; runuser -u nobody -- sh -c ': >made'; exit 7" >$directory/script
    alice 'sed -i "s/blixard.vm.network.allowTo[^;]*;//" vms/web.nix'
    echo input | alice 'nix run .#dev -- run web -- sh script' >/root/output 2>$log || status=$?
    [ $status = 7 ] || { tail -n 40 $log >&2 && false; }
    is input cat /root/output
    is alice stat -c %U $directory/made
    rm $directory/.envrc.untrusted
    within 10 has_no_process
    alice 'git checkout -q vms'
}

isolation() {
    local key production='BLIXARD_SOCKET=/run/blixard/blixardd.sock BLIXARD_CONTEXT=production BLIXARD_TOKEN=production'
    install -d -o alice $directory /srv/{data,media,images,backups}
    install -o alice production.nix $directory
    alice 'echo precious | tee /srv/data/orders /srv/images/shop.img >/dev/null; echo song >/srv/media/song
        echo "{ $(cat /etc/flake-inputs) outputs = inputs: import ./production.nix inputs; }" >flake.nix; nix flake lock
        blixard context add production ssh://localhost:9; blixard context use production'
    # The device of /dev/null, which only the group may open.
    mknod -m 660 /dev/kvm c 1 3
    chgrp kvm /dev/kvm
    shop() { alice 'nix run .#dev -- vm logs shop'; }

    start "$production"
    settles
    lacks emulates cat $log
    says "/srv/missing is not a directory on this machine"
    has "needs the guest agent" alice 'nix run .#dev -- run shop'
    has "version one: boots 1 song" shop
    has "has KVM" shop
    has CapEff:0000000000000000 shop
    key=$(shop | grep -oE 'key [0-9a-f]{32}' | tail -n 1)
    has "is running" alice 'nix run .#dev'
    # Another flake with the same flake.nix.
    has "does not have the flake" alice 'cp -r . ../copy; echo \# >>../copy/production.nix; nix run ../copy#dev -- --reset'
    has "so the private node has none" alice 'nix run .#dev -- cluster apply'
    lacks infra alice 'nix run .#dev -- gitops list; nix run .#dev -- notification list'
    is '[null,null,"stopped"]' alice 'nix run .#dev -- vm list --json | jq -c "[.vms[].spec.schedule, .vms[0].status]"'
    alice 'nix run .#dev -- vm start mailer'
    soon has "sent the invoices" alice 'nix run .#dev -- vm logs mailer'

    for key_and_name in 'devices = [ "0000:01:00.0" ]|a PCI device' 'network.mode = "lan"|a LAN' \
        'volumes = [ { name = "a"; image = "a.img"; sizeMib = 8; kind = "rbd"; } ]|a volume on Ceph'; do
        edit "sed -i 's/.*# more/other = vm \"\" { ${key_and_name%|*}; }; # more/' production.nix"
        settles "it uses ${key_and_name#*|}"
    done
    edit "sed -i 's|.*# more|other = vm \"\" { shares = [ (share \"a\" true // { source = \"/var/lib\"; }) ]; }; # more|' production.nix"
    settles "overlaps Blixard's own directory"
    edit "sed -i 's/.*# more/other = vm \"\" { credentials.token = \"token\"; }; # more/' production.nix"
    settles "write it to /home/alice/.config/blixard-dev/credentials/default/token"
    alice 'install -D -m 600 /srv/media/song ~/.config/blixard-dev/credentials/default/token'
    edit 'touch production.nix'
    settles
    says "production.nix has changed"
    edit 'sed -i -e "s/.*# more/# more/" -e "s/version one/version two/" production.nix'
    settles
    has "version two: boots 2" shop

    # The machine's Nix keeps the runner of the earlier generation too, which no process uses.
    is 0 sh -c 'nix-store --gc --print-dead 2>/dev/null | grep -cFxf <(find /home/alice/.local/state/blixard-dev/*/roots -type l -printf "%l\n")'
    is 3 sh -c 'nix-store --gc --print-roots 2>/dev/null | grep -c "/kept/.*microvm-run$"'
    stop KILL

    start
    settles
    has "version two: boots 3" shop
    is "$key" alice 'nix run .#dev -- vm logs shop | grep -oE "key [0-9a-f]{32}" | tail -n 1'
    stop
    start "" "--only mailer"
    settles
    soon is default/mailer alice 'nix run .#dev -- vm list --quiet'
    stop
    has "is not running" alice 'nix run .#dev -- vm list'
    has /home/alice/ alice 'nix run .#dev -- --list'
    has "nothing was changed" alice 'nix run .#dev -- --reset'
    alice 'nix run .#dev -- --reset --confirm'
    is "" find /home/alice/.local/state/blixard-dev -mindepth 1 -type d

    is "orders precious precious song" sh -c 'echo $(ls /srv/data /srv/backups | grep -v /) $(cat /srv/data/orders /srv/images/shop.img /srv/media/song)'
    is "" sh -c 'blixard vm list --quiet; blixard secret list --quiet; blixard deployment list --quiet'
    chmod 755 /home/alice
    has --add-subuids bash -c "$(declare -p directory; declare -f become); become bob 'nix run .#dev'"
}

now() { date +%s.%2N; }
since() { awk "BEGIN { print $(now) - $1 }"; }
shows() { page "localhost:$1" | grep -q "$2"; }

# Removes the database, whose boot would only hide the difference. Gives both sides the same kind of machine, and builds
# both greetings for each.
bench_prepare() {
    local greeting
    from_template
    alice 'sed -i -e "/db = /d" -e "s|inherit nixpkgs system;|& modules = [ (blixard + \"/checks/harness/app/bench.nix\") ];|" flake.nix
        sed -i -e /db-app/d -e /update.after/d vms/web.nix
        sed -i -e /^PASSWORD/d -e "s/{count_visit()}/1/" app.py; git add .'
    # The node stays up after a failed deployment.
    start "" "--only missing"
    settles "the deployment has failed"
    for greeting in Greetings Hello; do
        alice "sed -i 's/Hello\|Greetings/$greeting/' app.py; blixard plan; nix run .#dev -- plan"
        # Nix copies nixpkgs when it first evaluates an app, which takes minutes on a slow disk.
        alice 'nix run .#deploy -- --help'
    done
    stop
}
# measure START SETTLE DEPLOY: prints the times to the first page and to the changed one.
measure() {
    local begun first
    alice 'git checkout -q app.py'
    begun=$(now)
    $1
    within 1500 shows 8080 Hello
    first=$(since "$begun")
    $2
    begun=$(now)
    alice 'sed -i s/Hello/Greetings/ app.py'
    $3
    within 1500 shows 8080 Greetings
    figures="$first $(since "$begun")"
}
deploy() {
    become alice 'nix run .#deploy' >$log 2>&1 </dev/null &
}
# Both sides begin without VMs.
bench_dev() {
    measure start settles :
    alice 'nix run .#dev -- vm delete web --confirm'
    stop
    echo "$figures"
}
bench_deploy() {
    measure deploy wait deploy
    wait
    blixard vm delete web --confirm
    echo "$figures"
}

"$@"
