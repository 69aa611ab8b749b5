#!/bin/sh
# Runs QEMU with the arguments of a guest that expects KVM, but emulates its processor.

# An emulated kernel on a busy host fails to calibrate its clock, which runs at the host's rate.
mhz=2000
if [ -r /proc/cpuinfo ]; then
    while IFS=': .	' read -r first second value _; do
        if [ "$first $second" = "cpu MHz" ]; then mhz=$value; fi
    done </proc/cpuinfo
fi
parameters="tsc_early_khz=${mhz}000 tsc=reliable"
# These protections cost an emulated guest seconds.
parameters="$parameters mitigations=off cryptomgr.notests rodata=off init_on_alloc=0 lsm=landlock,yama"
# With fixed addresses, QEMU translates a program's code only once.
parameters="$parameters norandmaps nokaslr udev.children_max=1 systemd.show_status=error"
# On a busy machine, the default of 90 seconds is too short.
parameters="$parameters systemd.default_device_timeout_sec=600 systemd.default_timeout_start_sec=600"

# A guest of the emulated machine has KVM, and says so in its kernel parameters.
mode=emulate
case $* in *harness.kvm*) mode=kvm ;; esac

previous=
for argument; do
    shift
    case $mode:$previous:$argument in
    *:-append:*) argument="$argument $parameters" ;;
    kvm:*) ;;
    *:-enable-kvm) argument=-accel\ tcg ;;
    # A guest boots much more slowly with the processor and the small code cache of checks/emulated.nix.
    *:-cpu:host* | *:-cpu:max) argument=qemu64,+rdrand ;;
    *:-accel:tcg,*) argument=tcg,tb-size=256 ;;
    *:-M:*,accel=kvm:tcg*) argument=${argument%%,accel=kvm:tcg*}${argument#*,accel=kvm:tcg} ;;
    esac
    previous=$argument
    if [ "$argument" = "-accel tcg" ]; then set -- "$@" -accel tcg,tb-size=256; else set -- "$@" "$argument"; fi
done
exec "${0%/*}/../libexec/qemu" -L /usr/share/qemu -L /usr/share/seabios "$@"
