# shellcheck shell=bash
# The steps of the scenario `real_podman`. The arguments are a function and its own.
# shellcheck source=/dev/null
. /root/lib.sh

prepare() {
    install -Dm644 "$1/flake.nix" -t infra
    nix flake lock ./infra
    soon blixard status
}

# deploy VERSION PAGE
deploy() {
    echo "$1" >infra/version.nix
    blixard deploy ./infra
    is "$2" curl --silent --show-error --max-time 120 --connect-to ::127.0.0.1: app.example.test
    # The check has failed once, and its timer has repeated it.
    has "Failed with result" blixard vm exec -n app -- journalctl --unit '[0-9a-f]*-[0-9a-f]*.service'
    soon is healthy blixard vm exec -n app -- podman inspect --format '{{.State.Health.Status}}' app
}

update() {
    deploy 1 localhost/app:1
    deploy 2 $'localhost/app:1\nlocalhost/app:2'
}

"$@"
