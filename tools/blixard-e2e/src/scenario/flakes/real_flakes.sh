#!/usr/bin/env bash
# The cases of the scenario `real_flakes`. Runs as root on a test host that is a cluster of one.
# shellcheck disable=SC2016 # Nix code is in single quotes.
# shellcheck disable=SC2329 # The loop at the end calls the cases by name.
set -uo pipefail
work=$(mktemp -d /root/flakes.XXXXXX)
export GIT_AUTHOR_NAME=t GIT_AUTHOR_EMAIL=t@example.org GIT_COMMITTER_NAME=t GIT_COMMITTER_EMAIL=t@example.org

fail() { echo "$1"; cat "$work/log"; exit 1; }
commit() { git add -A; git commit -qm change; }
prints() { for text; do grep -qF -- "$text" "$work/log" || fail "the output lacks: $text"; done; }
deploy() { blixard deploy --take-over "$@" >"$work/log" 2>&1 || fail "deploy $* failed"; }
refused() {
  local code=0
  blixard deploy --take-over "$@" >"$work/log" 2>&1 || code=$?
  [ "$code" = 7 ] || fail "deploy $* exited with $code, not 7"
}
# Nix evaluates after the deployment, so that it does not fetch anything for the builder.
deploys_like_nix() {
  local flake=$1 drv
  shift
  deploy "$flake" "$@"
  drv=$(nix eval --no-write-lock-file --raw "$flake#microvms.web.drvPath" "$@")
  blixard vm show web -o json >"$work/log"
  prints "$drv"
}
# flake ATTRIBUTES MICROVMS: writes and commits a flake. `vm` makes a VM whose derivation depends on its argument.
flake() {
  cat >flake.nix <<NIX
{ $1 outputs = { self, ... }@inputs: let
  vm = value: derivation {
    name = "runner"; system = "x86_64-linux"; builder = "/bin/sh"; value = builtins.toJSON value;
    args = [ "-ec" ''PATH=/usr/bin; mkdir -p \$out/bin; cd \$out/bin
      printf '#!/bin/sh\nexec /usr/bin/sleep infinity\n' >microvm-run; chmod 755 microvm-run'' ];
  } // { blixard = { schema = 1; resources = { vcpus = 1; memoryMib = 16; }; health.activeForMs = 0; }; };
  sh = script: derivation { name = "sh"; system = "x86_64-linux"; builder = "/bin/sh"; args = [ "-c" script ]; };
  describe = input: [ input.outPath (removeAttrs (input.sourceInfo or input) [ "outPath" ]) ];
in { microvms = $2; }; }
NIX
  commit
}
repository() { mkdir -p "$1"; git -C "$1" init -q -b main; }

self_attributes() {
  mkdir sub; cd sub
  GIT_COMMITTER_DATE=2024-02-29T23:59:58Z flake '' '{ web = vm (describe self); }'
  deploys_like_nix .
  echo '# edit' >>flake.nix
  deploys_like_nix .
  deploys_like_nix "git+file://${PWD%/sub}?dir=sub&submodules=1"
}

inputs_and_overrides() {
  repository "$work/lib"
  (cd "$work/lib"; echo '{ outputs = _: { }; }' >flake.nix; commit)
  mkdir near
  echo '{ inputs.lib.url = "path:/nowhere"; outputs = { lib, ... }: { inherit lib; }; }' >near/flake.nix
  flake "inputs = { lib.url = \"git+file://$work/lib\"; raw = { url = \"git+file://$work/lib\"; flake = false; };
    near = { url = \"path:./near\"; inputs.lib.follows = \"lib\"; }; };" \
    '{ web = vm (map describe [ self inputs.lib inputs.raw inputs.near inputs.near.lib ]); }'
  nix flake lock; commit
  deploys_like_nix .
  echo '# edit' >>"$work/lib/flake.nix"
  deploys_like_nix . --override-input lib "$work/lib"
}

private_and_unused_inputs() {
  for name in private unused; do repository "$work/$name"; (cd "$work/$name"; echo "$PWD" >word; commit); done
  # An SSH transport that only the caller has.
  printf '#!/bin/bash\nexec sh -c "${@: -1}"\n' >"$work/ssh"; chmod +x "$work/ssh"
  export GIT_SSH_COMMAND=$work/ssh GIT_SSH_VARIANT=simple
  flake "inputs.private = { url = \"git+ssh://localhost$work/private?ref=main\"; flake = false; };
    inputs.unused = { url = \"git+ssh://localhost$work/unused?ref=main\"; flake = false; };" \
    '{ web = vm (builtins.readFile "${inputs.private}/word"); }'
  XDG_CACHE_HOME=$work/cache nix flake lock --store "$work/store"; commit
  mv "$work/private" "$work/away"; rm -rf "$work/unused"
  refused
  prints 'cannot fetch the input `private`' 'on this machine either' 'your credentials'
  mv "$work/away" "$work/private"
  deploys_like_nix .
}

missing_files() {
  echo ignored.nix >.gitignore
  printf '[submodule "m"]\n\tpath = m\n' >.gitmodules
  flake '' '{ a = import ./new.nix; b = import ./ignored.nix; c = import ./m/x.nix; }'
  touch new.nix ignored.nix
  refused .#a; prints 'not tracked by git'
  refused .#b; prints 'git ignores ignored.nix'
  refused .#c; prints '?submodules=1'
}

errors() {
  flake '' '{ long = vm 0 // sh "for i in $(/usr/bin/seq 30); do printf \"%03000d\\n\" 0; done; echo the cause; exit 1";
    impure = vm (builtins.readFile /etc/hostname);
    fetches = vm (builtins.fetchTarball { url = "http://127.0.0.1:1/a.tar.gz"; sha256 = "0000000000000000000000000000000000000000000000000000"; });
  }'
  refused .#long; prints 'omitted]' '> the cause' 'nix log'
  refused .#impure --show-trace; prints 'has no `--impure`' "while calling the 'readFile' builtin"
  refused .#fetches; prints 'evaluation.allow_network'
  flake '' 'builtins.listToAttrs (builtins.genList (n: { name = "v${toString n}"; value = vm 0 // { blixard.schema = 9; }; }) 40)'
  refused; prints ' and 35 more: blixard'
}

# The guest depends on a derivation that cannot be built here, so only the cache can provide it.
binary_cache() {
  flake 'nixConfig.extra-substituters = [ "https://cache.example.org" ];' \
    "{ web = vm (sh \"echo $work >\$out; test -e /root\"); }"
  refused
  prints 'ignores the substituters' 'trusted-public-keys' 'exit code 1'
  nix key generate-secret --key-name test >"$work/key"
  nix copy --option sandbox false --to "file://$work/binary-cache?secret-key=$work/key" .#microvms.web </dev/null
  nix-collect-garbage
  cp /etc/nix/nix.conf "$work/nix.conf"
  trap 'cp "$work/nix.conf" /etc/nix/nix.conf; systemctl try-restart nix-daemon.service' EXIT
  printf 'substituters = file://%s\ntrusted-public-keys = %s\n' \
    "$work/binary-cache" "$(nix key convert-secret-to-public <"$work/key")" >>/etc/nix/nix.conf
  systemctl try-restart nix-daemon.service
  deploys_like_nix .
}

import_from_derivation() {
  flake '' '{ web = vm (import (sh "echo 5 >$out")); }'
  deploys_like_nix .
  printf '[evaluation]\nallow_import_from_derivation = false\n' >>/etc/blixard/blixardd.toml
  systemctl restart blixardd.service
  refused; prints 'evaluation.allow_import_from_derivation'
}

status=0
for name in self_attributes inputs_and_overrides private_and_unused_inputs missing_files errors binary_cache \
  import_from_derivation; do
  repository "$work/case-$name"
  # Not part of a condition, where bash would ignore `set -e`.
  (set -e; cd "$work/case-$name"; "$name") >"$work/output" 2>&1 </dev/null
  code=$?
  if [ "$code" != 0 ]; then echo "FAILED $name:" >&2; tail -n 25 "$work/output" | cut -c -400 >&2; status=1; fi
done
exit "$status"
