#!/bin/sh
# Stands in for the program of nixos-init: prints the environment of systemd's generators.
exec /run/current-system/sw/bin/sed -n 's/^ *"\([A-Z_]*\)": *\(".*"\),\{0,1\}$/\1=\2/p' /etc/systemd/generator-environment.json
