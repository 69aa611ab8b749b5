#!/bin/bash
# The steps of the scenario `tenant_isolation`. Arguments: STEP [WAY]. WAY is how users identify themselves: `login`,
# the default, or `token`. The server is n1, and the host-only node is n2.
set -euo pipefail
way=${2:-login}
log=/root/output
cd /srv

# viewer, operator and deployer have that role in `shop`. writer is a deployer in `blog`. mixed is both viewer and writer.
users=(viewer operator deployer writer mixed boss hasty)

fail() { echo "FAILED at line ${BASH_LINENO[-3]}: $1" >&2; cat $log >&2; exit 1; }
prints() { for text; do grep -qF -- "$text" $log || fail "the output lacks: $text"; done; }
lacks() { for text; do if grep -qF -- "$text" $log; then fail "the output contains: $text"; fi; done; }
# has_line PATTERN...: one line matches all patterns.
has_line() {
  local lines
  lines=$(<$log)
  for pattern; do lines=$(grep -E -- "$pattern" <<<"$lines") || fail "no line matches: $*"; done
}

# as USER ARGUMENTS: runs blixard. Tokens are used from an account that has no access to the socket.
as() {
  local account=$1 group=blixard variables=()
  if [[ $1 == outsider ]]; then
    group=users
  elif [[ $way == token && $1 != root ]]; then
    account=outsider group=users variables=("BLIXARD_TOKEN=$(<"tokens/$1")")
  fi
  setpriv --reuid="$account" --regid=$group --clear-groups \
    env "HOME=/home/$account" "${variables[@]}" blixard "${@:2}"
}

# exits CODE USER ARGUMENTS
exits() {
  local code=0
  as "${@:2}" >$log 2>&1 <<<value || code=$?
  [[ $code == "$1" ]] || fail "as $2, blixard ${*:3} exited with $code, not $1"
}
allowed() { exits 0 "$@"; }
denied() { exits 4 "$@"; prints hint:; }

# policy SETTINGS: writes the policy, with further settings.
policy() {
  mkdir -p policy
  cat >policy/flake.nix <<NIX
{ outputs = _: { blixard.cluster = {
  tenants = { shop.allow.preemption = true; blog = { }; };
  users = builtins.mapAttrs (name: user: { logins = [ name "\${name}@n2" ]; } // user) ({
    viewer.roles.shop = "viewer";
    operator.roles.shop = "operator";
    deployer.roles.shop = "deployer";
    writer.roles.blog = "deployer";
    mixed.roles = { shop = "viewer"; blog = "deployer"; };
    boss.admin = true;
    hasty = { roles.shop = "viewer"; rateLimit = { perSecond = 1; burst = 3; }; };
    onsite = { roles.shop = "viewer"; logins = [ "onsite" ]; };
  } // { $1 });
}; }; }
NIX
}

creates_accounts() {
  for user in "${users[@]}" onsite stranger; do useradd --create-home --gid blixard "$user"; done
  useradd --create-home --gid users outsider
  install -d /home/root
}

deploys_without_policy() {
  allowed viewer deploy /srv/first
  allowed stranger deploy /srv/second
  allowed stranger secret set shop/payment-key
  allowed stranger secret set blog/feed-key
  allows_group_without_policy
}

allows_group_without_policy() {
  allowed stranger vm list; prints checkout posts
  allowed stranger vm restart blog/posts
  allowed root secret list; prints payment-key feed-key
  exits 4 outsider vm list
}

applies_policy() {
  policy ''
  allowed root cluster apply /srv/policy --dry-run; prints '+ user writer' warning
  allowed stranger vm list
  allowed root cluster apply /srv/policy
  denied stranger vm list; lacks checkout
  install -d -m 700 tokens
  for user in "${users[@]}"; do blixard token create "$user" >"tokens/$user"; done
  tar -cf tokens.tar tokens
}

separates_tenants() {
  local command
  allowed viewer whoami; prints viewer shop; lacks blog
  for command in 'vm list' 'vm list -o json' 'vm list --stale' events 'events -o json' 'secret list' 'tenant list'; do
    # shellcheck disable=SC2086 # The command has several words.
    {
      allowed viewer $command; prints shop; lacks blog posts feed-key
      allowed writer $command; prints blog; lacks shop checkout payment-key
      allowed boss $command; prints shop blog
    }
  done
  allowed viewer volume list; prints checkout
  for command in 'volume list' status 'status -o json' 'node list -o json' 'node show n1' 'node show n2' \
    'cluster status' 'vm explain blog/posts' 'vm history blog/posts' 'token list'; do
    # shellcheck disable=SC2086
    allowed writer $command; lacks shop checkout operator
  done
  allowed writer status -o json; has_line '"vms": ?1,'
  allowed viewer vm explain shop/checkout; lacks blog posts

  for command in 'vm show' 'vm explain' 'vm history' 'vm host-key' 'vm logs' 'vm stop' 'vm restart' 'vm delete'; do
    # shellcheck disable=SC2086
    {
      denied writer $command shop/checkout
      sed s/checkout/missing/g $log >/root/existing
      denied writer $command shop/missing
      cmp -s /root/existing $log || fail "$command reveals whether a VM exists: $(</root/existing)"
    }
  done
  denied writer vm exec shop/checkout -- true
  denied writer secret set shop/payment-key
  denied writer secret delete shop/payment-key
  denied writer volume delete shop/checkout:data --confirm
  denied writer deploy /srv/first --take-over
  denied writer deploy /srv/first --take-over --dry-run
  # Neither a bare name nor a typo finds or suggests another tenant's VM.
  for name in checkout blog/checkout blog/chekout; do
    if as writer vm show $name >$log 2>&1; then fail "$name was found"; fi
    lacks shop
  done
}

separates_roles() {
  allowed viewer vm show shop/checkout
  for user in viewer mixed; do
    denied $user vm logs shop/checkout; prints operator; lacks 'is up'
    denied $user vm restart shop/checkout
    denied $user vm stop shop/checkout
  done
  allowed operator vm logs shop/checkout; prints 'checkout is up'
  allowed operator vm stop shop/checkout
  allowed operator vm start shop/checkout
  for user in viewer mixed operator; do
    denied $user vm exec shop/checkout -- true
    denied $user deploy /srv/first --take-over
    denied $user secret set shop/payment-key
    denied $user vm delete shop/checkout
  done
  allowed deployer vm exec -n shop/checkout -- echo inside; prints inside
  allowed deployer deploy /srv/first --take-over; lacks blog posts
  allowed mixed vm restart blog/posts
}

reserves_cluster_for_admins() {
  local command
  mkdir -p empty
  echo '{ outputs = _: { blixard.cluster = { }; }; }' >empty/flake.nix
  for command in 'cluster token create' 'cluster token list' 'cluster rotate-ca' 'cluster apply /srv/empty' \
    'token create deployer' 'node cordon n2' 'cluster failover pause' gc rebalance; do
    # shellcheck disable=SC2086
    denied deployer $command
  done
  allowed boss cluster token create
  allowed boss node cordon n2
  allowed boss node uncordon n2
  if [[ $way == token || $(hostname) == n1 ]]; then
    denied deployer cluster backup /tmp/refused
    allowed boss cluster backup "/tmp/backup-$way" --unencrypted
    allowed boss cluster rotate-ca
  else
    # A host's socket does not forward backups.
    exits 6 deployer cluster backup /tmp/refused
  fi
  [[ ! -e /tmp/refused ]] || fail "a refused backup left a file"
}

filters_audit() {
  # No other user names these secrets, so only their own tenant's log may show them.
  local name
  name=$way-$(hostname)
  allowed deployer secret set "shop/ledger-$name"
  allowed writer secret set "blog/notes-$name"
  denied viewer secret delete "shop/ledger-$name"
  allowed boss audit
  has_line deployer 'secret set' "shop/ledger-$name" ok
  has_line writer 'secret set' "blog/notes-$name" ok
  has_line viewer 'secret delete' "shop/ledger-$name" refused
  has_line deployer 'vm exec' shop/checkout ok
  has_line boss 'node cordon' n2 ok
  allowed viewer audit; prints "shop/ledger-$name"; lacks blog/notes blog/posts 'node cordon'
  allowed writer audit; prints "blog/notes-$name"; lacks shop/ledger 'node cordon'
  allowed deployer secret delete "shop/ledger-$name"
}

trusts_root_on_server() {
  allowed root whoami; prints admin
  allowed root vm list; prints checkout posts
  allowed root cluster backup /root/backup --unencrypted
  allowed onsite vm list; prints checkout
}

distrusts_root_on_host() {
  denied root vm list; lacks checkout
  denied root cluster token create
  denied stranger vm list
  # A login without a node is valid only on servers.
  denied onsite vm list
}

limits_rate() {
  for way in token login; do
    for _ in {1..30}; do as hasty vm list >$log 2>&1 || break; done
    has_line 'rate limit' 'retry in [0-9]+ ms'
    for _ in {1..30}; do as hasty vm list -o json >$log 2>&1 || break; done
    has_line '"exitCode": ?3'
    allowed viewer vm list
    # The retry time is at most one second.
    sleep 1
    allowed hasty vm list
  done
}

prunes_only_own_vms() {
  allowed root deploy /srv/shared
  denied writer deploy /srv/shared
  cp shrunk/flake.nix shared/
  allowed writer deploy /srv/shared --prune --dry-run; prints blog/archive; lacks shop till
  allowed writer deploy /srv/shared --prune; prints blog/archive; lacks shop till
  allowed root vm show shop/till; prints healthy
  # Root's deployment has one entry for both tenants.
  allowed viewer audit; prints shop/till; lacks drafts archive
}

hides_names_in_errors() {
  exits 6 root deploy /srv/conflicting; prints shop/till
  exits 6 writer deploy /srv/conflicting; prints 'another tenant'; lacks shop till
  exits 6 writer deploy /srv/conflicting --dry-run; prints 'another tenant'; lacks shop till
  allowed writer audit; prints blog/rival; lacks 'VM shop/till'
}

hides_names_in_reasons() {
  local kib command
  kib=$(grep MemTotal /proc/meminfo | tr -dc 0-9)
  sed -i "s/LARGE/$((kib * 55 / 102400))/" urgent/flake.nix modest/flake.nix
  allowed root cluster preemption on
  allowed writer deploy /srv/modest
  allowed deployer deploy /srv/urgent; lacks blog index
  for command in 'vm explain blog/index' 'vm show blog/index' 'vm list'; do
    # shellcheck disable=SC2086
    {
      allowed root $command; prints 'higher-priority shop/sale'
      allowed writer $command; prints 'another tenant'; lacks shop sale
    }
  done
  for command in events 'events -o json' 'vm history blog/index'; do
    # shellcheck disable=SC2086
    allowed writer $command; lacks shop sale
  done
  allowed viewer events; lacks blog index
}

applies_new_policy_at_once() {
  way=token
  as operator logs -f shop/checkout >/root/followed 2>&1 &
  local follower=$! code=0
  timeout 60 sh -c 'until grep -q "is up" /root/followed; do sleep 0.1; done'
  policy 'operator.roles.blog = "viewer";'
  allowed boss cluster apply /srv/policy; prints '~ user operator'
  timeout 60 tail --pid=$follower -f /dev/null || fail "the stream stayed open after its role was removed"
  wait $follower || code=$?
  [[ $code == 4 ]] || fail "the stream ended with $code: $(</root/followed)"
  for way in token login; do
    denied operator vm show shop/checkout
    allowed operator vm list; prints posts; lacks checkout
  done
}

"$1"
