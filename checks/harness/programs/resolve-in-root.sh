#!/bin/sh
# Stands in for the program of nixos-init: `resolve-in-root ROOT PATH`. A guest's `init=` is a store path without symlinks.
[ -e "$1$2" ] && printf %s "$2"
