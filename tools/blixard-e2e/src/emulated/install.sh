# shellcheck shell=bash
# Makes the disks of a machine with this host's files and address. It has a root shell on TCP port 7000, which only the
# test cluster's bridge reaches.
root=/srv/machine
mkdir -p $root/{usr,dev,proc,sys,run,tmp,root,home}
cp -a /etc /var /nix /boot /bin /sbin /lib /lib64 $root
rm -rf $root/var/log/journal
chmod -R a+r $root/boot
mount --bind /usr $root/usr

units=$root/etc/systemd/system
mkdir $units/testhost-network.service.d
cat >$units/testhost-network.service.d/link.conf <<'UNIT'
[Service]
ExecStartPre=/bin/sh -euc 'modprobe -a virtio_net tun; ip link set eth0 name host0'
UNIT
cat >$units/shell.service <<'UNIT'
[Service]
ExecStartPre=/bin/sh -euc 'ln -s "$(grep -l spare /sys/block/nvme*/device/serial | cut -d / -f 4)" /dev/spare'
ExecStart=/usr/bin/socat -t 300 TCP-LISTEN:7000,fork,reuseaddr EXEC:/bin/bash
UNIT
mkdir $units/blixard-lease.service.d
printf '[Service]\nTimeoutStartSec=60\n' >$units/blixard-lease.service.d/slow.conf
# The scenario starts the daemon. The others only slow the boot down.
rm -f $units/*.wants/blixardd.service
for unit in systemd-udev-trigger.service ldconfig.service systemd-journal-catalog-update.service getty.target timers.target; do
    ln -sf /dev/null $units/$unit
done
# The kernel numbers NVMe disks in any order, so the root is a partition with an ID. It begins at 1 MiB.
truncate --size 16385M /srv/root.img
mkfs.ext4 -q -d $root -E offset=1048576 /srv/root.img 16G
perl -e 'print pack "x440 V x6 C x3 V V x48 v", 1, 0x83, 2048, 16 << 21, 0xaa55' 1<>/srv/root.img
truncate --size 8G /srv/spare.img

ip address flush dev host0
ip tuntap add tap0 mode tap
ip link add lan up type bridge
for link in host0 tap0; do ip link set $link master lan up; done
