#!/usr/bin/env bash
# The scenario `named_flake`. Runs as root on a test host that is a cluster of one.
set -euo pipefail
work=$(mktemp -d /root/named.XXXXXX)
export GIT_AUTHOR_NAME=t GIT_AUTHOR_EMAIL=t@example.org GIT_COMMITTER_NAME=t GIT_COMMITTER_EMAIL=t@example.org

fail() { echo "FAILED at line ${BASH_LINENO[-2]}: $1" >&2; cat "$work/log" >&2; exit 1; }
prints() { for text; do grep -qF -- "$text" "$work/log" || fail "the output lacks: $text"; done; }
lacks() { if grep -qF -- "$1" "$work/log"; then fail "the output contains: $1"; fi; }
# exits CODE ARGUMENTS: runs blixard.
exits() {
  local wanted=$1 code=0
  shift
  blixard "$@" >"$work/log" 2>&1 || code=$?
  [ "$code" = "$wanted" ] || fail "blixard $* exited with $code, not $wanted"
}
# commit OUTPUTS VMS: commits a flake with these further outputs, one minute after the previous commit.
time=1700000000
commit() {
  cat >flake.nix <<NIX
{ outputs = { self }: let
  vm = derivation {
    name = "runner"; system = "x86_64-linux"; builder = "/bin/sh";
    args = [ "-ec" ''PATH=/usr/bin; mkdir -p \$out/bin; cd \$out/bin
      printf '#!/bin/sh\nexec /usr/bin/sleep infinity\n' >microvm-run; chmod 755 microvm-run'' ];
  } // { blixard = { schema = 1; resources = { vcpus = 1; memoryMib = 16; }; health.activeForMs = 0; }; };
in { $1 microvms = { $2 }; }; }
NIX
  time=$((time + 60))
  git add -A
  GIT_COMMITTER_DATE="$time +0000" git commit -qm change
}
web_process() { systemctl show --property=MainPID --value blixard-vm-default-web-run.service | grep -v '^0\?$'; }
named='blixard.name = "infra";'

# Without a name, a clone is another flake.
git init -q -b main "$work/first"
cd "$work/first"
commit '' 'web = vm; db = vm;'
exits 0 deploy
process=$(web_process) || fail "web has no process"
git clone -q . "$work/second"
exits 6 deploy "$work/second"; prints '--take-over' 'blixard.name'

# The name takes effect at the original place, also for VMs that are not selected.
commit "$named" 'web = vm; db = vm;'
old=$(git rev-parse --short=12 HEAD)
git -C "$work/second" pull -q
exits 6 deploy "$work/second"
exits 0 deploy '.#web'
cd "$work/second"
exits 0 deploy --dry-run
exits 0 deploy; lacks 'older than'

# The second clone adds a VM. The first is now outdated, and its evaluation is cached.
commit "$named" 'web = vm; db = vm; cache = vm;'
new=$(git rev-parse --short=12 HEAD)
exits 0 deploy; lacks 'older than'
older="commit $old of flake \"infra\" is older than the deployed commit $new"
exits 6 deploy "$work/first" --prune; prints "error: $older" --allow-older
exits 6 plan "$work/first"
exits 0 deploy "$work/first" --dry-run --prune --allow-older; prints "warning: $older" 'default/cache'; lacks 'evaluating'
exits 0 vm show cache
exits 0 deploy "$work/first" --prune --allow-older; prints "warning: $older" 'default/cache'
for _ in $(seq 100); do blixard vm show cache >/dev/null 2>&1 || break; sleep 0.2; done
exits 0 vm list; prints db; lacks cache

# Another name at the same place is another flake.
cd "$work/first"
commit 'blixard.name = "shop";' 'web = vm;'
exits 6 deploy; prints '"infra" at' '"shop" at'
commit 'blixard.name = "shop";' 'till = vm;'
exits 0 deploy --prune; lacks 'default/db'

commit 'blixard.name = "My Infra";' 'web = vm; db = vm;'
exits 7 deploy; prints 'blixard.name' '"My Infra"' 'lower-case'
commit 'blixard.name = x: x;' 'web = vm; db = vm;'
exits 7 deploy --dry-run; prints 'blixard.name' 'of type lambda'

[ "$(web_process)" = "$process" ] || fail "web was restarted"
