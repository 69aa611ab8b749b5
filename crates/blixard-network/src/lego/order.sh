#!/bin/sh
# Orders one certificate with lego 4 or 5 for the account of $ACCOUNT_KEY, and prints the chain.
set -e
program=$1 server=$2 email=$4 account=/tmp/lego/accounts/$3/$4 chain=/tmp/lego/certificates/$5.crt skip=$6
shift 6
common="--path=/tmp/lego --server=$server --email=$email --http-timeout=20"

# The provider's variables come from a file, because every user can read the environment of a unit.
lego() (
    while IFS= read -r line; do export "${line?}"; done <"$VARIABLES"
    # Only these messages show the `Retry-After` of a rate limit.
    export LEGO_DEBUG_ACME_HTTP_CLIENT=1 LEGO_LOG_LEVEL=debug LEGO_LOG_FORMAT=json
    exec "$program" "$@" >&2
)

set -f
mkdir -p "$account/keys" /tmp/webroot
# shellcheck disable=SC2086 # The policy allows no spaces in these options.
case $("$program" --version) in
*"version "[5-9]* | *"version v"[5-9]*)
    # With a file that has no registration, lego 5 looks the key up instead of replacing it.
    cat "$ACCOUNT_KEY" >"$account/$email.key"
    printf '{"id": "%s", "email": "%s"}' "$email" "$email" >"$account/account.json"
    lego accounts register $common --accept-tos 2>&1 | tee /tmp/lookup >&2
    if grep -q accountDoesNotExist /tmp/lookup; then
        # It registers only keys that it has generated, so a new account changes its key at once.
        rm -r "$account"
        lego accounts register $common --accept-tos
        echo y | lego accounts keyrollover $common --private-key "$ACCOUNT_KEY"
    fi
    lego run $common --accept-tos --csr "$REQUEST" "$@" ${skip:+--dns.propagation.disable-ans --dns.propagation.disable-rns}
    ;;
*)
    cat "$ACCOUNT_KEY" >"$account/keys/$email.key"
    lego $common --accept-tos --csr "$REQUEST" "$@" ${skip:+--dns.disable-cp} run
    ;;
esac
cat "$chain"
