#!/bin/sh
# Runs mkfs.erofs without compression. The image is then built in seconds, and an emulated guest reads it faster.
# `bench edit-to-live` keeps the compression with `--quiet`.
[ "$1" = --quiet ] || for argument; do
    shift
    case $argument in
    -z* | -E*) ;;
    *) set -- "$@" "$argument" ;;
    esac
done
exec "${0%/*}/../libexec/mkfs.erofs" "$@"
