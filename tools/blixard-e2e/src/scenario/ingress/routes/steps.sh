#!/usr/bin/env bash
# Runs one step of the scenario `ingress_routes` on its first host. Usage: steps.sh STEP SECOND_HOST OLD_HOST
# shellcheck source=/dev/null
. /root/lib.sh
second=$2 old=$3 zone=example.localhost

get() { curl -sS --max-time 30 --include --path-as-is --globoff "$@"; }
via() { get --connect-to "::$1" "${@:2}"; }
inside() { ip netns exec "blixard-default.$1" "${@:2}"; }
# serve VM UNIT COMMAND...: runs a server at a VM's address.
serve() { systemd-run -q --collect --unit "$2" -E HOME=/root -p "NetworkNamespacePath=/run/netns/blixard-default.$1" "${@:3}"; }
address() { dig +short -p 7453 @127.0.0.1 "$1.default.internal" | head -n 1; }
manual() { sed "s/example.org/$zone/g; s/https:/http:/" routes.md | sed -n "$1"; }
runs() { systemctl show -p InvocationID 'blixard-vm-*-run.service' | sort; }
encode() { basenc --base64url -w 0 | tr -d =; }
policy() {
    mkdir -p policy
    echo "{ outputs = _: { blixard.cluster = { $1 }; }; }" >policy/flake.nix
    blixard cluster apply ./policy
}

start() {
    blixard deploy ./vms
    soon has 'page far' inside site curl -sS -m 2 "$(address far):8000"
    has REFUSED dig -p 7453 @127.0.0.1 example.test
}

# An OpenID provider with one user and fixed answers, and oauth2-proxy with the manual's settings.
start_sign_in() {
    local token modulus options
    token=$(printf '{"alg":"RS256"}' | encode).$(printf '{"iss":"id","aud":"blixard","sub":"1","exp":4000000000,"email":"ada@%s"}' $zone | encode)
    token=$token.$(printf %s "$token" | openssl dgst -sha256 -sign key | encode)
    modulus=$(openssl rsa -in key -noout -modulus | cut -d = -f 2 | basenc --base16 -d | encode)
    cat >provider <<END
:8003
header /login Content-Type text/html
header /token Content-Type application/json
respond /login \`<form action="{query.redirect_uri}"><input name="state" value="{query.state}"><button name="code" value="1">Sign in</button></form>\`
respond /token \`{"access_token": "a", "expires_in": 3600, "id_token": "$token"}\`
respond /keys \`{"keys": [{"kty": "RSA", "e": "AQAB", "n": "$modulus"}]}\`
END
    inside sso ip link set lo up
    serve sso provider caddy run --adapter caddyfile --config /root/provider
    mapfile -t options < <(manual '/extraConfig/,/}/s/^    \(.*\) = "\?\([^"]*\)"\?;/--\1=\2/p')
    serve sso oauth2 oauth2-proxy "${options[@]}" --provider=oidc --oidc-issuer-url=id --client-id=blixard --email-domain=$zone \
        --client-secret=secret --cookie-secret=0123456789abcdef --cookie-secure=false --skip-oidc-discovery --login-url=http://id.$zone/login \
        --redeem-url=http://127.0.0.1:8003/token --oidc-jwks-url=http://127.0.0.1:8003/keys
    soon has OK get "$(address sso):4180/ping"
}

add_routes() {
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=guest -keyout key -out crt 2>/dev/null
    start_sign_in
    serve site grpc socat TCP-LISTEN:8001,fork UNIX:/run/blixard/blixardd.sock
    serve site tls openssl s_server -quiet -www -port 8002 -key /root/key -cert /root/crt
    mkdir -p /var/lib/nginx /var/log/nginx
    echo "events {} http { server { listen 81; location / { $(manual '/^proxy_/p') } } }" >nginx.conf
    systemd-run -q --unit nginx nginx -c /root/nginx.conf -g 'daemon off;'
    manual '/except/s/^  auth = \(.*\);/\1/p' >vms/auth.nix
    runs >before
    has "URL: http://site.$zone/api" blixard deploy ./vms
    runs | cmp before
    blixard ingress list
}

routes() {
    for way in 127.0.0.1:80 127.0.0.1:81 "$second:80"; do
        soon has 'page site' via "$way" site.$zone
        has "%[src] \"\$HOME\" 'a' # \\n" via "$way" site.$zone
        for path in /api /api/ /api/tlsx '/api?a|{b}'; do has 'page api' via "$way" "site.$zone$path"; done
        for path in /apix /API '/?/api'; do has 'page site' via "$way" "site.$zone$path"; done
        has s_server via "$way" site.$zone/api/tls/a
        has "http://site.$zone/a?b" via "$way" "www.$zone/a?b"
        has ' 400 ' via "$way" site.$zone/api/../private
    done
    local grpc=(grpcurl -plaintext -protoset api.binpb -authority "site.$zone")
    has default/wiki-0 "${grpc[@]}" "$second:80" blixard.v1.VmService/List
    has NotFound "${grpc[@]}" -d '{"vm": "default/none"}' 127.0.0.1:8480 blixard.v1.VmService/Get
    has "to site.$zone" blixard ingress list
}

clients() {
    for way in 127.0.0.1:80 127.0.0.1:81 "$second:80"; do
        lacks 192.0.2.1 via "$way" -H 'X-Forwarded-For: 192.0.2.1' site.$zone
    done
    has "https://site.$zone" via 127.0.0.1:8480 -H 'X-Forwarded-Proto: https' www.$zone
    policy 'ingress.trustedProxies = [ "198.51.100.0/24" ];'
    for pair in 203.0.113.7=203.0.113.7 203.0.113.7:5000=203.0.113.7 2001:db8::1=2001:db8::1 '[2001:db8::1]:5000=2001:db8::1' unknown=0.0.0.0; do
        soon has "for: ${pair#*=}" via 127.0.0.1:8480 -H "X-Forwarded-For: 192.0.2.1, ${pair%=*}, 198.51.100.9" site.$zone
    done
    for version in --http1.1 --http2-prior-knowledge; do
        has 'page site' via "$second:80" $version -H "Cookie: $(printf 'a=%03900d; ' 1 2 3 4 5 6 7 8)" site.$zone
    done
}

sign_in() {
    local state forged=(-H 'X-Auth-Request-Email: forged' -H 'Remote-User: forged' -H 'Remote_User: forged' -H 'X-Original-URL: /forged')
    state=$(get -c jar wiki.$zone | grep -o 'state=[^&[:space:]]*')
    get -b jar -c jar "sso.$zone/oauth2/callback?code=1&$state"
    for way in 127.0.0.1:80 127.0.0.1:81 "$second:80"; do
        has "email: ada@$zone" via "$way" -b jar -d body wiki.$zone
        has 'page wiki' via "$way" wiki.$zone/api/ping/a
        has "http://id.$zone/login" via "$way" "${forged[@]}" "WIKI.$zone.:80"
        for path in / /api/ping; do lacks forged via "$way" -b jar "${forged[@]}" wiki.$zone$path; done
        for end in x /../a /%2e%2e/a /..%2fa /.%2E/a /%252e%252e/a '/..;/a' ';/a' '/..\a' /%c0%ae%c0%ae/a /%u002e/a /a%00 %2f..%2fa '#/../a'; do
            lacks 'page wiki' via "$way" --request-target "/api/ping$end" wiki.$zone
        done
        lacks 'page wiki' via "$way" --request-target '*' -X OPTIONS wiki.$zone
        lacks 'page wiki' via "$way" --request-target "http://wiki.$zone/" site.$zone
    done
    has 'page wiki' via "$second:80" -H "Cookie: $(printf 'a=%03900d; ' 1 2 3 4 5 6 7)$(awk '$6 == "_oauth2_proxy" { print $6 "=" $7 }' jar)" wiki.$zone
    has ' 101 ' get -m 2 -b jar -H 'Connection: upgrade' -H 'Upgrade: websocket' -H 'Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==' wiki.$zone
}

other_ways() {
    has 'page shop' via "$old:80" shop.$zone
    has ' 302 ' via "$old:80" wiki.$zone
    has 'page far' get -b jar far.$zone
    for vm in wiki far; do has 'timed out' inside site curl -sS -m 2 "$(address $vm):8000"; done
    has 'Could not connect' inside site curl -sS -m 2 "$(address wiki):8001"
    lacks 'page site' inside wiki-0 curl -sS -m 2 -H "Host: site.$zone" 10.213.0.1:8480
}

update() {
    touch vms/update
    blixard deploy ./vms
    has 'page updated' get -b jar wiki.$zone
}

tenants() {
    for claim in "domains = [ \"site.$zone\" ]; paths = [ \"/shop\" ]" "domains = [ \"www.$zone\" ]" "redirectFrom = [ \"wiki.$zone\" ]"; do
        echo "{ $claim; }" >vms/shop.nix
        has 'belongs to another tenant' blixard deploy ./vms
    done
    echo '{ auth = { vm = "default/sso"; path = "/"; }; }' >vms/shop.nix
    has network.allowFrom blixard deploy ./vms
    touch vms/allowed
    blixard deploy ./vms
    soon has ' 302 ' get shop.$zone
    has 'page shop' get -b jar shop.$zone
    policy 'tenants = { default.allow.domains = [ "*.localhost" ]; shop.allow.domains = [ "*.localhost" ]; }; users.clerk.roles.shop = "operator";'
    local clerk=(env "BLIXARD_TOKEN=$(blixard token create clerk)" blixard ingress logs)
    has "GET shop.$zone/ 302" "${clerk[@]}" shop.$zone
    has 'no VM has the domain' "${clerk[@]}" wiki.$zone
}

failures() {
    systemd-run -q --unit follow -p StandardOutput=file:/root/followed blixard ingress logs -f -n 1 site.$zone
    soon test -s followed
    via "$second:80" "site.$zone/api/once?token=secret"
    systemctl stop tls
    has ' 503 ' get site.$zone/api/tls
    blixard vm stop api
    soon has ' 503 ' get site.$zone/api
    get site.$zone/api
    for text in '/api/once 200' 'site (the guest refused' '(no replica is healthy)'; do soon has "$text" cat followed; done
    [ "$(grep -c 'once 200 .*ms api$' followed)" = 1 ]
    lacks secret blixard ingress logs site.$zone --output json
    systemctl kill --signal STOP oauth2
    has ' 503 ' get -b jar wiki.$zone
    systemctl kill --signal KILL oauth2
    blixard vm delete --yes sso
    soon has 'can sign in' blixard ingress list
    has ' 503 ' get -b jar wiki.$zone
    has 'page updated' get wiki.$zone/api/ping
    has '(the sign-in is not available)' blixard ingress logs -n 2 wiki.$zone
}

rate_limit() {
    # The next step needs the site, which would answer 503 without its certificate.
    policy 'ingress.acme = { email = "a@b.test"; acceptTerms = true; server = "https://127.0.0.1:9/dir"; };
      ingress.plainHttp = [ "site.example.localhost" ];
      tenants = { default.allow.domains = [ "*.localhost" ]; shop.allow.domains = [ "*.localhost" ]; };'
    for name in far www; do soon has "$name.$zone: the authority's rate limit is reached: too many" blixard ingress list; done
    has 'may begin in 180' blixard ingress renew www.$zone
}

removal() {
    soon has 'page site' via "$old:80" site.$zone
    blixard vm delete --yes far
    for node in "n3=$old" "n2=$second"; do
        blixard node drain "${node%=*}"
        blixard node remove "${node%=*}"
        soon has 'Could not connect' via "${node#*=}:80" site.$zone
    done
}

"$1"
