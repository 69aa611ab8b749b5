#!/usr/bin/env bash
# Runs one step of the scenario `guarded_rollback`. Usage: steps.sh STEP ADDRESS...
# The page "private" always has a guard in its flake, and the page "public" never has.
# shellcheck source=/dev/null
. /root/lib.sh
proxies=("${@:2}")
auth='auth = { vm = "sso"; path = "/"; };'
refusal='has not admitted'
promote=manual

get() { curl -sS --max-time 10 --request-target "$1" -H 'Host: wiki.test' "${@:2}" 127.0.0.1; }
signed_in() { get "${1:-/}" -b session=ok; }

replica_pages() { for _ in 1 2 3 4 5 6; do signed_in /; done; }

# flake NAME PAGE PORT_KEYS [KEYS]
flake() {
    cat >vms/flake.nix <<NIX
{ outputs = _: let
  guest = page: port: keys: import ./runner.nix page "" "exec perl /usr/local/lib/page.pl \${page}" ({
    identity = { }; network = { }; restart.burst = 1; ports.http = { port = 8000; } // port;
    resources = { vcpus = 1; memoryMib = 128; };
    health = { activeForMs = 0; checks = [ { kind = "tcp"; port = 8000; } ]; };
  } // keys);
in {
  blixard.name = "guarded";
  microvms.sso = guest "sign-in" { domains = [ "sso.test" ]; } { replicas = 2; update.minHealthyMs = 0; };
  microvms.$1 = guest "$2" { domains = [ "wiki.test" ]; $3 } {
    replicas = 3; update = { canary = 1; promote = "$promote"; minHealthyMs = 500; }; ${4:-}
  };
}; }
NIX
}

install_guest() { cp page.pl /usr/local/lib/; }

start() {
    flake wiki private "$auth"
    blixard deploy ./vms
    soon is private signed_in
}

# site PORT_KEYS: deploys another flake, with one VM on this host.
site() {
    install -Dt site vms/runner.nix
    cat >site/flake.nix <<NIX
{ outputs = _: { microvms.site = import ./runner.nix "site" "" "exec perl /usr/local/lib/page.pl salaries" {
  identity = { }; network = { }; ports.http = { port = 8000; domains = [ "site.test" ]; $1 };
  resources = { vcpus = 1; memoryMib = 128; };
  health = { activeForMs = 0; checks = [ { kind = "tcp"; port = 8000; } ]; };
  placement.constraints = [ { label = "blixard/node"; operator = "in"; values = [ "$(hostname)" ]; } ];
}; }; }
NIX
    blixard deploy ./site
}
site_at() { curl -sS --max-time 2 -H 'Host: site.test' "127.0.0.1:$1"; }
open_site() { site 'publish = 8080;'; }
serve_without_daemon() {
    for port in 80 8080; do soon is salaries site_at $port; done
    systemctl stop blixardd
    for port in 80 8080; do is salaries site_at $port; done
}
close_site() { site 'allowClients = [ "192.0.2.0/24" ];'; }
# This host still has the rules and the proxy of the open site.
is_cut_off() {
    for port in 80 8080; do soon lacks salaries site_at $port; done
    systemctl is-active blixard-ingress
    systemctl start blixardd
    soon has 403 site_at 80
}
delete_site() {
    blixard vm delete --yes site
    soon has 3/3 blixard ingress list
}

# Each connection carries several requests, so that some outlast a reload of the proxy.
start_client() {
    for proxy in "${proxies[@]}"; do
        systemd-run -q --unit "client-$proxy" -p RuntimeMaxSec=900 -p StandardOutput=append:/root/pages \
            curl -s --no-buffer --max-time 2 --rate 10/s -H 'Host: wiki.test' "http://$proxy/?[1-9000]"
    done
    soon grep -q "$refusal" pages
}

failed_update() {
    flake wiki broken ''
    blixard plan ./vms --json | grep 'loses its guard'
    has 'was reverted' blixard deploy ./vms
    soon is private signed_in
}

canary() {
    flake wiki public ''
    blixard deploy ./vms --until-promotion
    soon has public replica_pages
    has 'while another generation may serve' blixard ingress list
}

aborted_canary() {
    canary
    blixard deployment abort
    has aborted blixard deployment wait
}

rename() {
    flake docs public '' 'renamedFrom = "wiki";'
    blixard deploy ./vms --until-promotion
    soon has public replica_pages
    has private replica_pages
    blixard deployment promote
    blixard deployment wait
    soon is public get /
    has 10.213. dig +short -p 7453 @127.0.0.1 wiki.default.internal
    has 'renamed back from default/docs-0' blixard rollback guarded --dry-run
    blixard rollback guarded --yes
    soon is private signed_in
    soon lacks docs blixard vm list
}

roll_back() {
    canary
    blixard deployment promote
    blixard deployment wait
    soon is public get /
    blixard rollback guarded --yes
    is private signed_in
}

abort_after_failover() {
    soon blixard deployment list
    blixard deployment abort
    has aborted blixard deployment wait --timeout 3m
    soon has 3/3 blixard ingress list
    soon is private signed_in
}

check_client() {
    systemctl stop 'client-*'
    sort pages | uniq -c | sed 's/^/figure: /'
    [ "$(grep -c "$refusal" pages)" -gt 300 ]
    grep -q public pages
    is '' grep private pages
}

exception_covers_file_names() {
    local name
    for name in Acme%20Inc..pdf For%20All... ...And%20Justice 100%25%20done.txt a%3Bb.csv 'a;b' g%2Fp file%2520name.pdf \
        Wait%20%E2%80%A6%20what %E7%AD%89%E2%80%A6%E2%80%A6 %E5%A0%B1%EF%BC%8850%EF%BC%85%EF%BC%89.pdf; do
        is private get "/admin/ping/$name"
    done
    for name in ... ..%20/x .%20./x %20../x '..;/x' ..%3f a%5c..%5c.. a%252f..%252f.. %252e%252e/x %25%32%65%25%32%65/x %u002e%u002e/x \
        %c0%ae%c0%ae/x %25c0%25ae%25c0%25ae/x .%2509./x ..%c3/x %ff../x .%E2%80%8B./x %E2%80%A5/x %EF%BC%8E%EF%BC%8E/x \
        a%EF%BC%8F..%EF%BC%8F.. %EF%BC%852e%EF%BC%852e/x; do
        lacks private get "/admin/ping/$name"
    done
}

guarded_paths() {
    promote=auto
    flake wiki private 'auth = { vm = "sso"; path = "/"; only = [ "/admin" "/my/keys" "/'"$(printf %0199d 0)"'" ]; except = [ "/admin/ping" ]; };
        allowClients = [ "192.0.2.0/24" ]; allowClientsOn = [ "/metrics" ];'
    blixard deploy ./vms
    soon is private get /
    for path in /administrator /admin/ping /my /a/admin /%C3%BCber '/?/admin'; do is private get "$path"; done
    for path in /admin /admin/ /admin/x '/admin?x' '/admin#x' /ADMIN //admin /%61dmin /%2561dmin /./admin /x/../admin /x/%2e%2e/admin \
        '/admin;x' '/;x/admin' /admin.json /admin%20 /admin%00 /admin%2fx /%2fadmin '/\admin' /admin/ping/../x /admin/PING /admin/pingx \
        /adm%C4%B1n /%EF%BD%81dmin /%u0061dmin /my//keys /my./keys /my/%E2%84%AAeys admin http://wiki.test/admin /metrics /Metrics/ //metrics; do
        lacks private get "$path"
    done
    is private signed_in /admin
    has 403 signed_in /metrics
    # The earlier generation guards every path itself, so nothing is kept.
    lacks keeps blixard rollback guarded --yes
    soon has "$refusal" get /
}

exemptions() {
    local origin=(-H 'Origin: http://app.test') asks=(-H 'Access-Control-Request-Method: PUT')
    promote=auto
    has "$refusal" get / -X OPTIONS "${origin[@]}" "${asks[@]}"
    flake wiki private 'auth = { vm = "sso"; path = "/"; allowPreflight = true; };'
    has 'may admit more clients' blixard plan ./vms
    flake wiki private 'auth = { vm = "sso"; path = "/"; except = [ "/admin/ping" ]; allowPreflight = true; };'
    blixard deploy ./vms
    soon is private get / -X OPTIONS "${origin[@]}" "${asks[@]}"
    has "$refusal" get / -X PUT "${origin[@]}" "${asks[@]}"
    has "$refusal" get / -X OPTIONS "${origin[@]}"
    has "$refusal" get / -X OPTIONS "${origin[@]}" "${asks[@]}" --data body
    exception_covers_file_names
    blixard rollback guarded --yes
    soon has "$refusal" get / -X OPTIONS "${origin[@]}" "${asks[@]}"
}

"$1"
