# shellcheck shell=bash
# Boots the image's kernel under QEMU. The new machine has this host's files and address, a blank disk, and a root shell
# on TCP port 7000, which only the test cluster's bridge reaches.
root=/srv/machine
mkdir -p $root/{usr,dev,proc,sys,run,tmp,root,home}
cp -a /etc /var /nix /bin /sbin /lib /lib64 $root
rm -rf $root/var/log/journal
mount --bind /usr $root/usr

units=$root/etc/systemd/system
mkdir $units/testhost-network.service.d
cat >$units/testhost-network.service.d/link.conf <<'UNIT'
[Service]
ExecStartPre=/bin/sh -euc 'modprobe -a virtio_net virtio_blk; ip link set eth0 name host0'
UNIT
cat >$units/shell.service <<'UNIT'
[Service]
ExecStart=/usr/bin/socat -t 120 TCP-LISTEN:7000,fork,reuseaddr EXEC:/bin/bash
UNIT

ip address flush dev host0
ip tuntap add tap0 mode tap
ip link add lan up type bridge
for link in host0 tap0; do ip link set $link master lan up; done
truncate --size 512M /srv/swap.img

systemd-run --quiet /usr/libexec/virtiofsd --socket-path /run/root.sock --shared-dir $root --cache always --sandbox none
until [ -S /run/root.sock ]; do sleep 0.1; done
kernel="console=ttyS0 quiet panic=-1 root=root rootfstype=virtiofs rw net.ifnames=0 systemd.wants=shell.service"
spared="mitigations=off cryptomgr.notests noreplace-smp rodata=off init_on_alloc=0"
systemd-run --quiet --unit=machine qemu-system-x86_64 -M pc,accel=tcg,memory-backend=memory -m 1024 \
    -object memory-backend-memfd,id=memory,size=1024M,share=on -nodefaults -nographic -no-reboot -serial stdio \
    -chardev socket,id=root,path=/run/root.sock -device vhost-user-fs-pci,chardev=root,tag=root \
    -netdev tap,id=net,ifname=tap0,script=no,downscript=no -device virtio-net-pci,netdev=net,romfile= \
    -drive file=/srv/swap.img,format=raw,if=virtio -device virtio-rng-pci \
    -kernel /usr/lib/vmlinux -append "$kernel $spared"
