#!/bin/bash
# The steps of the scenario `remote_access` that run on the client. Arguments: STEP SERVER FLAKE.
# SERVER is the address of the SSH server, or the name of the first server in the admin token.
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

# as USER ARGUMENT...: runs blixard with the token in USER.token.
as() {
  BLIXARD_TOKEN=$(<"/root/$1.token") blixard "${@:2}"
}

applies_policy() {
  [[ $(as admin whoami) == 'admin: admin' ]]
  mkdir bare
  echo '{ outputs = _: { }; }' >bare/flake.nix
  fails 7 'has no output' as admin cluster apply ./bare
  as admin cluster apply --dry-run "$flake" | grep '^+ user ci'
  as admin cluster apply "$flake" | grep '^+ user ci'
  [[ -z $(as admin cluster apply "$flake") ]]
  for user in ci hasty; do as admin token create $user >$user.token; done
  printf '\xef\xbb\xbf"%s"\r\n' "$(<ci.token)" >windows.token
  [[ $(as windows whoami) == 'ci: deployer in default' ]]
  blixard context add prod --token-file - <windows.token
  blixard context use prod
  [[ $(blixard whoami -q) == ci && $(as admin --context prod whoami -q) == ci ]]
  fails 4 admin blixard cluster apply "$flake"
}

deploys_by_token() {
  head -c 8000000 /dev/urandom >"$flake/data"
  as ci deploy "$flake" 2>&1 | tee deployed
  grep 'using BLIXARD_TOKEN' deployed
  grep -i upload deployed
  cp -r "$flake" elsewhere
  # The rate limit of this user is lower than the rate at which a deployment calls the daemon.
  (cd elsewhere && as hasty deploy --prune) 2>&1 | tee redeployed
  grep unchanged redeployed
  [[ $(blixard vm history box | wc -l) == 2 && $(blixard ps -q --status healthy) == default/box ]]
  blixard tenant list | grep -E '^default +1 +1 '
  blixard doctor | grep -E '^ok +daemon'
  blixard version | grep -E '^blixardd [0-9]'
  for command in status 'node list' 'cluster status' 'volume list' 'secret list' 'vm show box' 'vm explain box'; do
    read -ra words <<<"$command"
    blixard "${words[@]}"
  done
  [[ $(echo ping | as ci vm forward box 7001 --stdio) == ping ]]
  timeout 20 env BLIXARD_TOKEN="$(<ci.token)" HOME=/nonexistent blixard vm ssh box -- -v -p 7001 </dev/null >banner 2>&1 || true
  grep 'Remote protocol version 2.0' banner
  as admin audit --json >entries
  if grep -F "$(cut -d. -f2 ci.token)" deployed banner entries; then return 1; fi
}

reports_bad_tokens() {
  as admin token create ci --expires 1ms >expired.token
  fails 4 'has expired' as expired status
  fails 4 'another cluster' as foreign status
  head -c 50 ci.token >cut.token
  fails 4 incomplete as cut status
  as admin cluster token create >join.token
  fails 4 'join token' as join status
  fails 2 'set but empty' env BLIXARD_TOKEN= blixard status
  fails 2 'machine that joins' as admin cluster join - <join.token
}

revoking_ends_streams() {
  as admin token create ci --note leaked >leaked.token
  local logs code=0
  as leaked logs -f box >leaked.log 2>&1 &
  logs=$!
  await tick leaked.log
  blixard token revoke "$(blixard token list | awk '/leaked/ { print $1 }')"
  await revoked leaked.log
  wait "$logs" || code=$?
  [[ $code == 4 ]]
  fails 4 revoked as leaked status
}

# The volume's host has the last address in the token.
imports_volume() {
  head -c 1048576 /dev/urandom >disk.img
  blixard vm stop box
  fails 4 admin blixard volume import box:data disk.img --replace
  as admin volume import box:data disk.img --replace
  blixard vm start box
  blixard vm exec -n box -- find "$(blixard vm exec -n box -- cat /tmp/state-dir)/" -name 'data*.img' -size 1024k -exec cat {} + | cmp - disk.img
}

fails_over() {
  timeout 20 env BLIXARD_TOKEN="$(<admin.token)" blixard status --json >answer
  # Only the top-level key names the server that responded. A problem may name the stopped one.
  grep '^  "node": ' answer | grep -v "\"$server\""
  echo "$RANDOM" | as admin secret set after-failover
}

# A server that has just resumed may be slow, so retry until it has answered.
leaves_audit_entries() {
  as admin token create boss --address "$(cut -d. -f4- admin.token | cut -d, -f1)" >boss.token
  for _ in {1..100}; do
    if echo value | as boss secret set last-words; then break; fi
    sleep 0.2
  done
  systemd-run --quiet --unit=session -E "BLIXARD_TOKEN=$(<boss.token)" blixard vm exec -n box -- sleep 600
  for _ in {1..100}; do
    if blixard audit --user boss | grep 'vm exec.*unfinished'; then return; fi
    sleep 0.2
  done
  return 1
}

reads_audit_of_dead_server() {
  as admin audit --user boss -o wide >entries
  grep -E "secret set +default/last-words +ok +$server" entries
  grep -E "vm exec +default/box +unfinished +$server" entries
}

reports_dead_cluster() {
  fails 3 'cannot connect to any server' blixard status
}

"$1"
