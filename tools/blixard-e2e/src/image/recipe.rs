//! The image recipe: Debian packages and a few files.
//!
//! The image's name is a hash of the recipe, so every input must be defined in this file.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::Context as _;
use sha2::{Digest as _, Sha256};

const SUITE: &str = "trixie";
/// Selects another Debian release. `sid` has a Nix and a systemd about as new as those of NixOS.
const SUITE_VARIABLE: &str = "BLIXARD_TESTHOST_SUITE";

const PACKAGES: [&str; 44] = [
    "systemd",
    "systemd-sysv",
    "dbus",
    "udev",
    // Resolves per-VM accounts.
    "libnss-systemd",
    // Nix with its daemon and the build users.
    "nix-bin",
    "nix-setup-systemd",
    "ca-certificates",
    "git",
    "iproute2",
    "iputils-ping",
    "nftables",
    "kmod",
    "procps",
    "curl",
    // Formats volumes.
    "e2fsprogs",
    "xfsprogs",
    // Snapshots and backups.
    "qemu-utils",
    "restic",
    // Shares that hold state.
    "rsync",
    "btrfs-progs",
    "acl",
    "sqlite3",
    // The ingress, and a certificate authority for its tests.
    "haproxy",
    "lego",
    "keepalived",
    "pebble",
    // microvm.nix uses it to shut down QEMU guests.
    "socat",
    // Used to build and run guests.
    "busybox-static",
    "bash-static",
    "cpio",
    "qemu-system-x86",
    "linux-image-cloud-amd64",
    "zstd",
    "erofs-utils",
    // Shares host directories with guests.
    "virtiofsd",
    // For `vm ssh`, SSH contexts, and Git and SFTP servers.
    "openssh-client",
    "openssh-server",
    // The kernel of the development machines has no WireGuard.
    "wireguard-go",
    "wireguard-tools",
    // Used to inspect and measure guest networks.
    "conntrack",
    "tcpdump",
    "iperf3",
    "bind9-dnsutils",
];

/// Files added on top of the packages.
const FILES: [(&str, &str); 3] = [
    ("etc/nix/nix.conf", NIX_CONF),
    ("etc/systemd/system/testhost-network.service", NETWORK_UNIT),
    ("etc/machine-id", ""),
];

/// No substituters, because there is no network. Derivations use the host's own tools.
const NIX_CONF: &str = "\
experimental-features = nix-command flakes
substituters =
flake-registry =
sandbox = true
sandbox-paths = /usr /bin /lib /lib64
";

/// Assigns the address that the test cluster wrote to `/etc/testhost-address`.
const NETWORK_UNIT: &str = "\
[Unit]
Description=The address of this test host
DefaultDependencies=no
Before=network.target
Wants=network.target

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -euc 'ip address replace \"$(cat /etc/testhost-address)\" dev host0; ip link set host0 up'
";

/// Symlinks that enable one unit and mask others that would disturb tests.
const LINKS: [(&str, &str); 5] = [
    ("etc/systemd/system/sysinit.target.wants/testhost-network.service", "../testhost-network.service"),
    ("etc/systemd/system/apt-daily.timer", "/dev/null"),
    ("etc/systemd/system/apt-daily-upgrade.timer", "/dev/null"),
    ("etc/systemd/system/dpkg-db-backup.timer", "/dev/null"),
    ("etc/systemd/system/console-getty.service", "/dev/null"),
];

/// Commands run on the image's root (`$1`) after the packages are installed.
const HOOKS: [&str; 4] =
    ["chroot \"$1\" groupadd --system blixard", UNPACK_KERNEL, DISABLE_SERVICES, MASK_SSH_GENERATOR];

/// Debian enables the services that it installs. A scenario that needs one of these starts it.
const DISABLE_SERVICES: &str = r#"cd "$1"
for name in ssh iperf3 nftables haproxy keepalived; do
  rm -f etc/systemd/system/*.wants/$name.service etc/systemd/system/*.wants/$name.socket
done"#;

/// Wherever `sshd` is installed, this generator makes systemd listen for SSH on vsock and Unix sockets.
const MASK_SSH_GENERATOR: &str = r#"cd "$1"
mkdir -p etc/systemd/system-generators
ln -sf /dev/null etc/systemd/system-generators/systemd-ssh-generator"#;

/// Decompresses the kernel in advance, because that takes an emulated guest as long as booting. The numbers are the
/// offsets of `setup_sects`, `payload_offset` and `payload_length` in the kernel's Documentation/arch/x86/boot.rst. The
/// payload's last four bytes are its uncompressed size.
const UNPACK_KERNEL: &str = r#"chroot "$1" sh -euc '
kernel=$(echo /boot/vmlinuz-*)
field() { od -An -j $1 -N $2 -t u$2 $kernel; }
dd if=$kernel bs=1M iflag=skip_bytes,count_bytes status=none \
  skip=$(( ($(field 497 1) + 1) * 512 + $(field 584 4) )) count=$(( $(field 588 4) - 4 )) | zstd -d > /usr/lib/vmlinux
chmod 644 /usr/lib/vmlinux'"#;

/// Path in the image of the root file system for guests with systemd. `checks/fixtures/real-guest` builds their disks
/// from it.
pub(super) const GUEST_ROOT: &str = "usr/lib/testhost/guest-root.tar";

const GUEST_PACKAGES: &str = "systemd,systemd-sysv,udev,dbus,nginx-light,iproute2,openssh-server";

/// Masks the units that only slow an emulated boot down, and removes files that no guest reads. A fixture that needs
/// `sshd` brings its own unit.
const TRIM_GUEST: &str = r#"cd "$1"
for unit in getty.target getty@.service serial-getty@.service ldconfig.service systemd-hwdb-update.service \
  systemd-journal-catalog-update.service systemd-firstboot.service systemd-sysusers.service dpkg-db-backup.timer \
  ssh.service ssh.socket sshd-keygen.service; do
  ln -sf /dev/null "etc/systemd/system/$unit"
done
rm -rf etc/hostname etc/resolv.conf usr/share/doc usr/share/info usr/share/locale usr/share/man"#;

/// The command that makes [`GUEST_ROOT`], without its last two arguments: the file and the mirror.
pub(super) fn mmdebstrap_guest() -> Vec<String> {
    vec![
        "mmdebstrap".to_owned(),
        "--variant=essential".to_owned(),
        format!("--include={GUEST_PACKAGES}"),
        format!("--customize-hook={TRIM_GUEST}"),
        format!("--customize-hook={MASK_SSH_GENERATOR}"),
        SUITE.to_owned(),
    ]
}

/// The command that builds the image, without its last two arguments: the directory and the mirror.
pub(super) fn mmdebstrap() -> Vec<String> {
    let mut argv = vec![
        "mmdebstrap".to_owned(),
        "--variant=minbase".to_owned(),
        format!("--include={}", PACKAGES.join(",")),
    ];
    argv.extend(HOOKS.iter().map(|hook| format!("--customize-hook={hook}")));
    argv.push(std::env::var(SUITE_VARIABLE).unwrap_or_else(|_| SUITE.to_owned()));
    argv
}

/// Like [`mmdebstrap`], with Ceph. It is too large for the image that every scenario and the demo need.
pub(super) fn mmdebstrap_ceph() -> Vec<String> {
    let mut argv = mmdebstrap();
    argv.insert(2, "--include=ceph-mon,ceph-osd,ceph-common,qemu-block-extra".to_owned());
    argv
}

/// Like [`mmdebstrap`], with user sessions, subordinate IDs and pasta.
pub(super) fn mmdebstrap_user_sessions() -> Vec<String> {
    let mut argv = mmdebstrap();
    argv.insert(2, "--include=dbus-user-session,uidmap,passt".to_owned());
    argv
}

/// Installs OpenZFS's module. The programs are only unpacked, because their installation would try to load it here.
const INSTALL_ZFS: &str = r#"chroot "$1" sh -euc '
apt-get install --yes --no-install-recommends linux-headers-cloud-amd64 zfs-dkms libzfs6linux libzpool6linux
cd /tmp; apt-get download zfsutils-linux; dpkg --fsys-tarfile zfsutils-linux*.deb | tar -xC / ./usr/sbin
ls /lib/modules/*/updates/dkms/zfs.ko*
rm -rf /tmp/*.deb /usr/src /usr/libexec/gcc /var/lib/dkms'"#;

/// Like [`mmdebstrap`], with OpenZFS for an emulated host.
pub(super) fn mmdebstrap_zfs() -> Vec<String> {
    let mut argv = mmdebstrap();
    argv.splice(2..2, ["--components=main,contrib".to_owned(), format!("--customize-hook={INSTALL_ZFS}")]);
    argv
}

/// Adds the files and symlinks after the packages are installed.
pub(super) fn finish(root: &Path) -> anyhow::Result<()> {
    for (path, text) in FILES {
        fs::write(root.join(path), text).with_context(|| format!("cannot write {path} of the image"))?;
    }
    for (path, target) in LINKS {
        let path = root.join(path);
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir)?;
        }
        match fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error.into()),
            _ => symlink(target, &path).with_context(|| format!("cannot link {}", path.display()))?,
        }
    }
    Ok(())
}

/// Returns the first 16 hex digits of the recipe's hash.
pub(super) fn digest() -> String {
    let recipe = format!("{:?} {:?} {FILES:?} {LINKS:?}", mmdebstrap(), mmdebstrap_guest());
    let mut name = data_encoding::HEXLOWER.encode(&Sha256::digest(recipe));
    name.truncate(16);
    name
}
