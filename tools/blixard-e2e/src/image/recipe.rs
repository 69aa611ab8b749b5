//! The recipe of an image: Debian packages and a few files, and the hash that names the result.
//!
//! Everything that goes into an image is in this file, so that a change of it makes another image.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::Context as _;
use sha2::{Digest as _, Sha256};

const SUITE: &str = "trixie";
/// Names another release of Debian: `sid` has a Nix and a systemd about as new as those of NixOS.
const SUITE_VARIABLE: &str = "BLIXARD_TESTHOST_SUITE";

const PACKAGES: [&str; 25] = [
    "systemd",
    "systemd-sysv",
    "dbus",
    "udev",
    // Finds the accounts that vms get.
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
    // What the file systems of volumes are made with.
    "e2fsprogs",
    // What microvm.nix asks a guest of QEMU with.
    "socat",
    // What a guest is made of.
    "busybox-static",
    "bash-static",
    "cpio",
    "qemu-system-x86",
    "linux-image-cloud-amd64",
    "zstd",
    "erofs-utils",
    // What serves directories of a host to guests.
    "virtiofsd",
];

/// Files of the image, besides those of the packages.
const FILES: [(&str, &str); 3] = [
    ("etc/nix/nix.conf", NIX_CONF),
    ("etc/systemd/system/testhost-network.service", NETWORK_UNIT),
    ("etc/machine-id", ""),
];

/// No substituters: there is no network. The tools of derivations are the host's own.
const NIX_CONF: &str = "\
experimental-features = nix-command flakes
substituters =
flake-registry =
sandbox = true
sandbox-paths = /usr /bin /lib /lib64
";

/// Gives the host the address that its world wrote to `/etc/testhost-address`.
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

/// Symbolic links: a unit that is wanted, and timers that only disturb.
const LINKS: [(&str, &str); 5] = [
    ("etc/systemd/system/sysinit.target.wants/testhost-network.service", "../testhost-network.service"),
    ("etc/systemd/system/apt-daily.timer", "/dev/null"),
    ("etc/systemd/system/apt-daily-upgrade.timer", "/dev/null"),
    ("etc/systemd/system/dpkg-db-backup.timer", "/dev/null"),
    ("etc/systemd/system/console-getty.service", "/dev/null"),
];

/// Programs run on the image's root (`$1`) when its packages are in.
const HOOKS: [&str; 2] = ["chroot \"$1\" groupadd --system blixard", UNPACK_KERNEL];

/// An emulated guest takes as long to unpack its kernel as to boot it. The numbers are the places of `setup_sects`,
/// `payload_offset` and `payload_length` in the kernel's Documentation/arch/x86/boot.rst; the last four bytes of the
/// payload are its unpacked size.
const UNPACK_KERNEL: &str = r#"chroot "$1" sh -euc '
kernel=$(echo /boot/vmlinuz-*)
field() { od -An -j $1 -N $2 -t u$2 $kernel; }
dd if=$kernel bs=1M iflag=skip_bytes,count_bytes status=none \
  skip=$(( ($(field 497 1) + 1) * 512 + $(field 584 4) )) count=$(( $(field 588 4) - 4 )) | zstd -d > /usr/lib/vmlinux
chmod 644 /usr/lib/vmlinux'"#;

/// Where the image has the root file system of guests with systemd: `checks/fixtures/real-guest` makes their disks of it.
pub(super) const GUEST_ROOT: &str = "usr/lib/testhost/guest-root.tar";

const GUEST_PACKAGES: &str = "systemd,systemd-sysv,udev,dbus,nginx-light,iproute2";

/// Masks the units that only slow an emulated boot down, and removes files that no guest reads.
const TRIM_GUEST: &str = r#"cd "$1"
for unit in getty.target getty@.service serial-getty@.service ldconfig.service systemd-hwdb-update.service \
  systemd-journal-catalog-update.service systemd-firstboot.service systemd-sysusers.service dpkg-db-backup.timer; do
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
        SUITE.to_owned(),
    ]
}

/// The command that makes the image, but for its last arguments: folder and mirror.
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

/// Adds the files to an image that has its packages.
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

/// What names the image: sixteen hex digits of the hash of all of the above.
pub(super) fn digest() -> String {
    let recipe = format!("{:?} {:?} {FILES:?} {LINKS:?}", mmdebstrap(), mmdebstrap_guest());
    let mut name = data_encoding::HEXLOWER.encode(&Sha256::digest(recipe));
    name.truncate(16);
    name
}
