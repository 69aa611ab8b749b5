# shellcheck shell=bash
# Boots the image's kernel under QEMU, which emulates AMD's virtualization on any processor. The removed features are slow
# to emulate. NVMe needs no initrd.
khz=$(awk '/^cpu MHz/ { printf "%d", $4 * 1000; exit }' /proc/cpuinfo)
kernel=(
    console=ttyS0 quiet panic=-1 root=PARTUUID=00000001-01 rootwait rw rootflags=noinit_itable net.ifnames=0 intel_iommu=on iommu=pt
    systemd.wants=shell.service systemd.default_timeout_start_sec=900
    # The calibration of clocks fails on a busy machine.
    "tsc_early_khz=$khz" tsc=reliable no_timer_check
    # With fixed addresses, QEMU translates each program once.
    norandmaps nokaslr
    mitigations=off cryptomgr.notests noreplace-smp rodata=off init_on_alloc=0 pci=noearly
)
systemd-run --quiet --collect --unit=machine --property=KillSignal=KILL \
    qemu-system-x86_64 -M q35 -accel tcg -m 1536 -nodefaults -nographic -no-reboot -serial stdio \
    -cpu "EPYC,+svm,+npt,-avx,-avx2,-fma,-f16c,-smap,-smep${features-}" -device intel-iommu,intremap=on,caching-mode=on \
    -drive id=root,file=/srv/root.img,format=raw,if=none,cache=unsafe -device nvme,drive=root,serial=root \
    -drive id=spare,file=/srv/spare.img,format=raw,if=none,cache=unsafe -device nvme,drive=spare,serial=spare,addr=0x10 \
    -netdev tap,id=net,ifname=tap0,script=no,downscript=no -device "virtio-net-pci,netdev=net,mac=${mac:?},romfile=" \
    -kernel /usr/lib/vmlinux -append "${kernel[*]}"
