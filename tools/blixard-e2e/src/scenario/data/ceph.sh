#!/bin/bash
# Starts a Ceph cluster of one monitor and one OSD, with cephx. The caller sets `address`.
: "${address:?}"
fsid=$(cat /proc/sys/kernel/random/uuid)
cat > /etc/ceph/ceph.conf <<END
[global]
fsid = $fsid
mon_host = [v2:$address:3300]
public_addr = $address
ms_bind_msgr1 = false
osd_pool_default_size = 1
osd_pool_default_pg_num = 8
mon_warn_on_pool_no_redundancy = false
mon_data_avail_crit = 0
auth_allow_insecure_global_id_reclaim = false
[osd]
bluestore_block_size = 8G
osd_memory_target = 1G
osd_op_queue = wpq
END
ceph-authtool --create-keyring /etc/ceph/ceph.client.admin.keyring --gen-key --name client.admin \
  --cap mon 'allow *' --cap osd 'allow *' --cap mgr 'allow *'
ceph-authtool --create-keyring /root/mon.keyring --gen-key --name mon. --cap mon 'allow *'
ceph-authtool /root/mon.keyring --import-keyring /etc/ceph/ceph.client.admin.keyring
monmaptool --create --addv a "[v2:$address:3300]" --fsid "$fsid" /root/monmap
mkdir -p /var/lib/ceph/mon/ceph-a /var/lib/ceph/osd/ceph-0 /run/ceph
ceph-mon --mkfs --id a --monmap /root/monmap --keyring /root/mon.keyring
systemd-run --quiet --unit test-ceph-mon ceph-mon --foreground --id a
uuid=$(cat /proc/sys/kernel/random/uuid)
ceph osd new "$uuid"
ceph auth get-or-create osd.0 mon 'allow profile osd' mgr 'allow profile osd' osd 'allow *' > /var/lib/ceph/osd/ceph-0/keyring
ceph-osd --id 0 --mkfs --osd-uuid "$uuid"
systemd-run --quiet --unit test-ceph-osd ceph-osd --foreground --id 0
# The manual's commands write the client's files here.
mkdir /root/client
sed -n 1,3p /etc/ceph/ceph.conf > /root/client/ceph.conf
