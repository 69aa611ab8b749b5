#!/bin/bash
# The steps of the scenario `quotas`. The argument names one.
set -euo pipefail
shopt -s inherit_errexit

fail() {
  echo "$*" >&2
  exit 1
}

# expect STATUS TEXT COMMAND...: the command exits with STATUS, and its output contains TEXT. Sets $output.
expect() {
  local wanted=$1 text=$2 status=0
  shift 2
  output=$("$@" 2>&1) || status=$?
  [[ $status == "$wanted" && $output == *"$text"* ]] ||
    fail "$*: expected status $wanted and '$text', got status $status: $output"
}

# flake TENANT/NAME [SPEC [BUILD]]: writes a flake with one VM to /srv/NAME, and prints its path.
flake() {
  local name=${1#*/} text
  text=$(</root/runners/flake.nix)
  text=${text//NAME/$name}
  text=${text/SPEC/"tenant = \"${1%/*}\"; ${2:-}"}
  mkdir -p "/srv/$name"
  echo "${text/BUILD/"${3:-}"}" >"/srv/$name/flake.nix"
  echo "/srv/$name"
}

# named FLAKE: gives the flake the name `infra`.
named() {
  sed -i 's/^  microvms\./  blixard.name = "infra"; microvms./' "$1/flake.nix"
  echo "$1"
}

# policy LIMITS [FLAG...]: applies a policy with these limits for the tenant shop.
policy() {
  mkdir -p /srv/policy
  cat >/srv/policy/flake.nix <<NIX
{ outputs = _: { blixard.cluster = {
  tenants = { shop = { $1 }; blog = { }; };
  users.ci = { roles.shop = "deployer"; logins = [ "nobody" ]; };
}; }; }
NIX
  blixard cluster apply /srv/policy "${@:2}"
}

is_gone() {
  for _ in {1..100}; do
    [[ $(blixard vm list) == *"$1"* ]] || return 0
    sleep 0.1
  done
  fail "$1 still exists"
}

memory() { echo "resources = { vcpus = ${2:-1}; memoryMib = $1; };"; }
disk() { echo "volumes = [ { name = \"data\"; image = \"data.img\"; sizeMib = $1; } ];"; }

QUOTA='quota = { vms = 2; vcpus = 3; memoryMib = "64MiB"; diskMib = 10; };'

applies_policy() {
  expect 0 "+ tenant shop: at most 2 VMs" policy "$QUOTA" --dry-run
  [[ $(blixard tenant list) != *shop* ]] || fail "the dry run applied the policy"
  output=$(policy 'quota.memory = 1;' 2>&1) && fail "an unknown key was accepted"
  [[ $output == *blixard.cluster.tenants.shop.quota.memory* ]] || fail "the error does not name the key: $output"
  expect 0 "+ user ci: deployer in shop" policy "$QUOTA"
}

# The build fails, so a deployment that reaches it has another error.
refuses_before_building() {
  local flag
  for flag in --dry-run --show-trace; do
    expect 6 "tenant shop would use 65 MiB of memory, and its quota is 64 MiB" \
      blixard deploy "$flag" "$(flake shop/big "$(memory 65)" false)"
  done
  [[ $output == *blixard.cluster.tenants.shop.quota.memoryMib* ]] || fail "no hint: $output"
  expect 6 "would use 4 vCPUs" blixard deploy "$(flake shop/big "$(memory 16 4)" false)"
  expect 6 "would use 11 MiB of disk" blixard deploy "$(flake shop/big "$(disk 11)" false)"
  expect 0 "" blixard deploy --dry-run "$(flake undeclared/big "$(memory 65)")"
}

checks_role_of_forwarded_caller() {
  install -d -o nobody /srv/home
  local as_ci=(setpriv --reuid nobody --regid blixard --clear-groups env HOME=/srv/home)
  expect 4 "deployer" "${as_ci[@]}" blixard deploy "$(flake blog/posts "" false)"
  expect 0 "shop/small" "${as_ci[@]}" blixard deploy --dry-run "$(flake shop/small)"
}

counts_stopped_vms_and_kept_volumes() {
  blixard deploy "$(flake shop/db "$(disk 6)")"
  blixard vm stop shop/db
  expect 6 "would use 80 MiB of memory" blixard deploy "$(flake shop/big "$(memory 64)")"
  blixard vm delete shop/db
  is_gone shop/db
  expect 6 "would use 11 MiB of disk" blixard deploy "$(flake shop/big "$(disk 5)")"
  blixard volume delete shop/db:data --confirm
  blixard deploy "$(flake shop/web)"
}

# One more VM fits. Both deployments pass the check before the build, and take long enough to overlap.
admits_one_of_two_racing_deployments() {
  local name pids=() winners=() loser
  for name in left right; do
    blixard deploy "$(flake "shop/$name" "" "sleep 4; echo built $name")" >"/srv/$name.log" 2>&1 &
    pids+=($!)
  done
  if wait "${pids[0]}"; then winners+=(left); else loser=left; fi
  if wait "${pids[1]}"; then winners+=(right); else loser=right; fi
  [[ ${#winners[@]} == 1 ]] || fail "${#winners[@]} deployments succeeded: $(cat /srv/left.log /srv/right.log)"
  expect 0 "tenant shop would use 3 VMs, and its quota is 2 VMs" cat "/srv/$loser.log"
  compgen -G "/nix/store/*-microvm-$loser" >/dev/null || fail "$loser was refused before its build, so there was no race"
  is_gone "shop/$loser"
  blixard vm delete "shop/${winners[0]}"
  is_gone "shop/${winners[0]}"
}

lowered_quota_stops_nothing() {
  blixard deploy "$(flake shop/web "$(memory 48)")"
  expect 0 "tenant shop uses 48 MiB of memory, above its quota of 16 MiB" policy 'quota.memoryMib = 16;'
  expect 0 healthy blixard vm show shop/web
  blixard deploy "$(flake shop/web "$(memory 48)" true)"
  blixard deploy "$(flake shop/web "$(memory 32)")"
  expect 6 "would use 33 MiB" blixard deploy "$(flake shop/web "$(memory 33)")"
}

needs_allow_for_host_resources() {
  local store='shares = [ { tag = "store"; source = "/nix/store"; protocol = "9p"; } ];'
  policy ""
  expect 6 "VM shop/web cannot use the host directory /nix/store" blixard deploy "$(flake shop/web "$store" false)"
  policy 'allow.directories = [ "/nix/store" ];'
  blixard deploy "$(flake shop/web "$store")"
  expect 0 "VM shop/web keeps the host directory /nix/store" policy ""
  blixard deploy "$(flake shop/web "$store" true)"
}

# Two teams choose the same `blixard.name`. Neither flake prunes the other's VMs, even if an admin deploys it.
flake_name_stays_in_tenant() {
  local token
  token=$(blixard token create ci)
  blixard deploy "$(named "$(flake blog/posts)")"
  expect 0 infra blixard vm show blog/posts
  expect 4 deployer env BLIXARD_TOKEN="$token" blixard deploy --take-over /srv/posts
  expect 0 shop/till env BLIXARD_TOKEN="$token" blixard deploy --prune "$(named "$(flake shop/till)")"
  [[ $output != *posts* ]] || fail "the deployment names another tenant's VM: $output"
  expect 0 "the flake has no VM in tenant blog" blixard deploy --prune /srv/till
  expect 0 healthy blixard vm show blog/posts
}

"$1"
