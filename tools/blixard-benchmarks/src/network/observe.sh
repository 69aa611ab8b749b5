#!/bin/bash
# Polls a VM's name or published port until it is gone, and prints the time in microseconds.
#
# Creates the file MARKER once the VM has been found. Only a definite answer counts as gone: a DNS response without an
# address, or a refused connection. A timeout does not.
#
# Usage: observe.sh MARKER dns NAMESPACE SERVER NAME, or observe.sh MARKER port ADDRESS:PORT
set -uo pipefail
marker=$1 kind=$2
shift 2

# Prints `present` or `gone`, or nothing if there is no definite answer.
look() {
    if [ "$kind" = dns ]; then
        case $(ip netns exec "$1" dig +tries=1 +timeout=1 "@$2" "$3" A) in
        *'status: NOERROR'*'ANSWER: 1,'*) echo present ;;
        *'status: NOERROR'*'ANSWER: 0,'* | *'status: NXDOMAIN'*) echo gone ;;
        esac
    else
        curl --silent --fail --max-time 1 --output /dev/null "$1"
        case $? in
        0) echo present ;;
        7) echo gone ;;
        esac
    fi
}

until [ "$(look "$@")" = present ]; do sleep 0.05; done
touch "$marker"
until [ "$(look "$@")" = gone ]; do sleep 0.05; done
echo "${EPOCHREALTIME/./}"
