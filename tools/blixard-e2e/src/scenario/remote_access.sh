#!/bin/bash
# The steps of the scenario `remote_access` that run on the client. Arguments: STEP SERVER FLAKE.
set -Eeuo pipefail
trap 'echo "line $LINENO failed: $BASH_COMMAND" >&2' ERR
server=$2 flake=$3
cd /root

# fails CODE TEXT COMMAND...: the command must exit with CODE, and print TEXT and a hint.
fails() {
  local code=0
  "${@:3}" >output 2>&1 || code=$?
  if [[ $code != "$1" ]] || ! grep -qF -- "$2" output || ! grep -qE 'hint:|fix:|--help' output; then
    echo "\`${*:3}\` exited with $code: $(<output)" >&2
    return 1
  fi
}

# await TEXT FILE
await() {
  for _ in {1..300}; do
    if grep -qsF -- "$1" "$2"; then return; fi
    sleep 0.1
  done
  echo "$2 lacks '$1': $(<"$2")" >&2
  return 1
}

prompts() {
  blixard context add password "ssh://carol@$server"
  fails 4 known_hosts blixard --context password status
  { await fingerprint screen; echo yes; await password: screen; echo test-password; await blixardd screen; } |
    script -qfec 'blixard --context password version' screen
  grep -E '^blixardd [0-9]' screen
}

deploys() {
  blixard context add prod "ssh://alice@$server"
  fails 3 /run/blixard/blixardd.sock blixard status
  head -c 8000000 /dev/urandom >"$flake/data"
  BLIXARD_CONTEXT=prod blixard deploy "$flake" 2>&1 | tee deployed
  grep 'using context prod' deployed
  grep -i upload deployed
  blixard context use prod
  [[ $(blixard ps -q --status healthy) == default/box ]]
  blixard doctor | grep -E '^ok +daemon'
  fails 3 /run/blixard/blixardd.sock blixard --context local status
}

reaches_guest() {
  blixard vm exec box -- cat <"$flake/data" >/root/echoed
  cmp /root/echoed "$flake/data"
  local code=0 dir
  blixard vm exec -n box -- sh -c 'exit 42' || code=$?
  [[ $code == 42 ]]
  dir=$(blixard vm exec -n box -- cat /tmp/state-dir)
  blixard vm cp "$flake/data" "box:$dir/data"
  blixard vm cp "box:$dir/data" copy
  cmp copy "$flake/data"
  # The echo server returns the SSH client's own banner, so the key exchange starts but cannot finish.
  timeout 20 blixard vm ssh box -- -v -p 7001 </dev/null >banner 2>&1 || true
  grep 'Remote protocol version 2.0' banner
}

# The client is killed without a chance to clean up. The scenario checks at its end that ssh has exited too.
follows_logs() {
  blixard logs -f box >log 2>&1 &
  await tick log
  local before
  before=$(grep -c tick log)
  until (($(grep -c tick log) > before)); do
    kill -0 $!
    sleep 0.2
  done
  kill -KILL $!
}

ping_guest() {
  [[ $(echo ping | socat -t 30 - "TCP:$(<address)") == ping ]]
}

forwards() {
  systemd-run --quiet --unit=forward -E HOME=/root -p StandardOutput=file:/root/address blixard -q vm forward box 0:7001
  await 127.0.0.1: address
  ping_guest
  ping_guest
}

forwards_after_restart() {
  for _ in {1..100}; do
    if blixard vm exec -n box -- true; then break; fi
    sleep 0.2
  done
  ping_guest
  systemctl stop forward
}

# Ctrl-C reaches ssh too, which must not turn the interruption into a lost connection.
uses_terminal() {
  { await tick console; printf '\035'; await detached console; } | script -qfec 'blixard vm console box' console
  mkdir slow
  sed 's/mkdir -p/sleep 60; &/' "$flake/flake.nix" >slow/flake.nix
  local code=0
  { await building build; printf '\003'; await error: build; } |
    script -qfec 'exec blixard deploy --take-over /root/slow' build || code=$?
  [[ $code == 130 ]]
  grep interrupted build
}

reports_bad_input() {
  fails 2 'not start with' blixard context add bad ssh://-oProxyCommand=false
  fails 2 'the host must' blixard context add bad 'ssh://alpha;false'
  fails 5 'not found' blixard --context typo status
  blixard context add closed "ssh://alice@$server:2"
  fails 3 'Connection refused' blixard --context closed status
  blixard context add stranger "ssh://nobody@$server"
  fails 4 'Permission denied (' blixard --context stranger status
  blixard context add guest "ssh://guest@$server"
  fails 4 'to the group' blixard --context guest status
  fails 8 'to the group' blixard --context guest doctor
}

reports_stopped_daemon() {
  fails 3 'systemctl status blixardd' blixard status
}

reports_missing_program() {
  fails 3 'blixard was not found' blixard status
}

"$1"
