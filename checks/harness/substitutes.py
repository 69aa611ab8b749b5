"""The substitute for each package that nixpkgs would compile or download.

A substitute has only the programs of its own package. A package without a recipe is empty, so its first use fails.
"""

import re
from collections.abc import Callable
from fnmatch import fnmatch
from pathlib import Path

import runtime
from derivations import Output
from files import Directory, Files, Link, Text, files_of, programs, script, stubs, tree

Recipe = Callable[[Output], Files]

OWN_PROGRAMS = Path(__file__).parent / "programs"
# The caller mounts Blixard's compiled programs here, and those of applications that Debian lacks.
MOUNTED_PROGRAMS = Path("/mnt/programs")
PAM_MODULES = f"{runtime.LIBRARIES}/security"

# Packages that need only the programs of these Debian packages. `*` also matches the version.
PROGRAMS = {
    "acl-*": ["acl"],
    "age-[0-9]*": ["age"],
    "attr-*": ["attr"],
    "bind-*": ["bind9-host"],
    "btrfs-progs-*": ["btrfs-progs"],
    "bubblewrap-*": ["bubblewrap"],
    "busybox-*": ["busybox-static"],
    "bzip2-*": ["bzip2"],
    "cpio-*": ["cpio"],
    "curl-*": ["curl"],
    "dash-*": ["dash"],
    "dhcpcd-*": ["dhcpcd-base"],
    "diffutils-*": ["diffutils"],
    "dosfstools-*": ["dosfstools"],
    "e2fsprogs-*": ["e2fsprogs"],
    "findutils-*": ["findutils"],
    "git-*": ["git"],
    "gnugrep-*": ["grep"],
    "gnumake-*": ["make"],
    "gnused-*": ["sed"],
    "gnutar-*": ["tar"],
    "gzip-*": ["gzip"],
    "haproxy-*": ["haproxy"],
    "hostname-debian-*": ["hostname"],
    "iproute2-*": ["iproute2"],
    "iputils-*": ["iputils-ping"],
    "jq-*": ["jq"],
    "kmod-[0-9]*": ["kmod"],
    "lego-*": ["lego"],
    "less-*": ["less"],
    "libcap-*": ["libcap2-bin"],
    "libxslt-*": ["xsltproc"],
    "openssl-[0-9]*": ["openssl"],
    "passt-*": ["passt"],
    "patch-*": ["patch"],
    "pebble-*": ["pebble"],
    "procps-*": ["procps"],
    "restic-*": ["restic"],
    "rsync-*": ["rsync"],
    "socat-*": ["socat"],
    "sudo-*": ["sudo"],
    "time-*": ["time"],
    "wireguard-go-*": ["wireguard-go"],
    "wireguard-tools-*": ["wireguard-tools"],
    "xz-*": ["xz-utils"],
    "zstd-*": ["zstd"],
}

# Programs that only check, shrink or index what a build has made.
STUBS = {
    "desktop-file-utils-*": ["update-desktop-database"],
    "*-flake8-*": ["flake8"],
    "gixy-*": ["gixy"],
    "mdadm-*": ["mdadm"],
    "nuke-refs": ["nuke-refs"],
    "shared-mime-info-*": ["update-mime-database"],
    "ShellCheck-*": ["shellcheck"],
}

# NixOS selects these units, but Debian has them in packages that the harness does not need. They are masked.
ABSENT_UNITS = (
    *("cryptsetup-pre.target", "cryptsetup.target", "remote-cryptsetup.target"),
    *(f"systemd-{name}.service" for name in ("bless-boot", "boot-random-seed", "update-utmp", "vconsole-setup")),
    *(f"systemd-tpm2-{name}.service" for name in ("clear", "setup", "setup-early")),
    *(f"systemd-{name}.socket" for name in ("bootctl", "pcrextend", "pcrlock", "repart")),
    *(f"systemd-{name}@.service" for name in ("bootctl", "pcrextend", "pcrlock", "pcrlogin", "repart")),
    *(f"systemd-pcr{name}.service" for name in ("osseparator", "phase", "phase-initrd", "phase-sysinit")),
)
DEBIAN_RULES = ("73-special-net-names", "80-debian-compat")


def fixed(files: Callable[[], Files]) -> Recipe:
    return lambda _output: files()


def binaries(**sources: str) -> Files:
    return {"sbin": Link("bin"), **{f"bin/{name}": Path(source).resolve() for name, source in sources.items()}}


def own(*names: str) -> Files:
    """Scripts of this harness. Their text is the entry, so that a fresh checkout invalidates nothing."""
    texts = {name: (OWN_PROGRAMS / name).read_text(encoding="utf-8") for name in names}
    return {f"bin/{Path(name).stem}": Text(text, executable=True) for name, text in texts.items()}


def relocated(output: Output, path: Path) -> Text:
    """A Debian unit or setting that names the substitute's programs."""
    text = re.sub(r"/usr/s?bin/", f"{output.path}/bin/", path.read_text(encoding="utf-8"))
    return Text(text.replace("/usr/lib/systemd/", f"{output.path}/lib/systemd/"))


def units_of(output: Output, *packages: str) -> Files:
    directories = (Path("/usr/lib/systemd/system"), Path("/usr/lib/tmpfiles.d"))
    paths = [path for package in packages for path in files_of(package) if path.parent in directories]
    return {str(path.relative_to("/usr")): relocated(output, path) for path in paths}


def systemd(output: Output) -> Files:
    """systemd as nixpkgs lays it out: units and other settings are examples, from which NixOS selects."""
    libraries = Path(runtime.LIBRARIES)
    files = programs(*runtime.SYSTEMD_PACKAGES) | runtime.systemd_helpers()
    # NixOS checks that the programs of udev's rules exist. Debian's own rules and those of other packages are left out.
    files = {name: entry for name, entry in files.items() if not name.startswith("lib/udev/rules.d/")}
    rules = [path for name in ("systemd", "udev") for path in files_of(name) if path.match("udev/rules.d/*.rules")]
    upstream = [path for path in rules if path.stem not in DEBIAN_RULES]
    files |= {f"lib/udev/rules.d/{path.name}": relocated(output, path) for path in upstream}
    files |= {f"bin/{name}": Link("systemctl") for name in ("halt", "poweroff", "reboot", "shutdown")}
    files |= {f"example/systemd/system/{unit}": Link("/dev/null") for unit in ABSENT_UNITS}
    for directory in ("systemd/system", "systemd/user", "sysctl.d", "tmpfiles.d", "sysusers.d"):
        files |= tree(f"/usr/lib/{directory}", f"example/{directory}")
    for directory in ("system.d", "system-services"):
        files |= tree(f"/usr/share/dbus-1/{directory}", f"share/dbus-1/{directory}")
    files |= {f"lib/{path.name}": path for pattern in runtime.NSS_MODULES for path in libraries.glob(pattern)}
    return files | {
        "example/sysctl.d/50-coredump.conf": relocated(output, Path("/usr/lib/sysctl.d/50-coredump.conf")),
        "lib/modprobe.d/systemd.conf": Path("/usr/lib/modprobe.d/systemd.conf"),
        "lib/security/pam_systemd.so": Path(PAM_MODULES, "pam_systemd.so"),
        "lib/udev/hwdb.d/20-net-ifname.hwdb": Path("/usr/lib/udev/hwdb.d/20-net-ifname.hwdb"),
        "lib/cryptsetup/libcryptsetup-token-systemd-fido2.so": Text(),
        "lib/systemd/systemd-vconsole-setup": script("exit 0"),
        # Every system includes systemd, and thus the runtime.
        "debian": Link(runtime.store_path()),
    }


def kernel(output: Output) -> Files:
    [directory] = Path("/usr/lib/modules").iterdir()
    if output.name == "modules":
        drivers = ("gpu", "media", "iio", "infiniband", "staging", "comedi", "net/wireless", "net/ethernet")
        unused = ("vmlinuz", "kernel/sound", *(f"kernel/drivers/{name}" for name in drivers))
        return tree(str(directory), f"lib/modules/{directory.name}", unused)
    return {"bzImage": directory / "vmlinuz"}


def security_wrapper(output: Output) -> Files:
    """The wrapped program itself. NixOS copies it to /run/wrappers, and sets its mode and capabilities there."""
    [name] = re.findall(r'SOURCE_PROG="[^"]*/([^/"]+)"', output.derivation.text("CFLAGS"))
    found = [path for path in (Path("/usr/bin", name), Path("/usr/sbin", name)) if path.exists()]
    return {"bin/security-wrapper": found[0].resolve() if found else script("exit 1")}


def make_initrd() -> Files:
    # NixOS also runs the program at shutdown, for a RAM disk that a guest does not need.
    wrapper = script('[ -z "$NIX_BUILD_TOP" ] || exec /usr/libexec/python3 "${0%/*}/make_initrd" "$@"')
    links = {f"root/{name}": entry for name, entry in runtime.root_links().items()}
    return own("make_initrd.py") | links | {"bin/make-initrd-ng": wrapper}


def postgresql() -> Files:
    # The programs find their data relative to their own path.
    return {f"bin/{path.name}": Link(str(path)) for path in Path("/usr/lib/postgresql").glob("*/bin/*")}


def util_linux(output: Output) -> Files:
    if output.name == "lastlog":
        return units_of(output, "libpam-lastlog2") | {
            "lib/security/pam_lastlog2.so": Path(PAM_MODULES, "pam_lastlog2.so"),
            # A new system has nothing to import.
            "lib/systemd/system/lastlog2-import.service": Link("/dev/null"),
        }
    files = programs("util-linux", "util-linux-extra", "mount", "bsdutils", "login") | units_of(output, "util-linux")
    # The new root of `nix run .#dev` needs the links to the runtime too.
    pivot = script('cp -a --remove-destination /usr /lib /lib64 "$1"\nexec "${0%/*}/../libexec/pivot_root" "$@"')
    return files | {"bin/pivot_root": pivot, "libexec/pivot_root": Path("/usr/bin/pivot_root")}


def nix(output: Output) -> Files:
    units = Path("/opt/unpacked/usr/lib/systemd/system").iterdir()
    files = programs("nix-bin") | {f"lib/systemd/system/{path.name}": relocated(output, path) for path in units}
    return files | {"lib/tmpfiles.d/nix-daemon.conf": Text("d /nix/var/nix/daemon-socket 0755 root root\n")}


def shadow() -> Files:
    others = binaries(su="/usr/bin/su", sg="/usr/bin/sg", newgrp="/usr/bin/newgrp")
    return programs("passwd", "login") | others | stubs("newuidmap", "newgidmap")


def dbus(output: Output) -> Files:
    settings = {f"share/dbus-1/{name}": Path("/usr/share/dbus-1", name) for name in ("system.conf", "session.conf")}
    return programs("dbus-daemon", "dbus-bin") | units_of(output, "dbus", "dbus-system-bus-common") | settings


def dbus_broker(output: Output) -> Files:
    # nixpkgs changes the launcher's default to this file.
    launcher = script('exec "${0%/*}/../libexec/launch" --config-file /etc/dbus-1/system.conf "$@"')
    files: Files = {"bin/dbus-broker-launch": launcher, "libexec/launch": Path("/usr/bin/dbus-broker-launch")}
    return files | units_of(output, "dbus-broker")


def erofs_utils() -> Files:
    files = programs("erofs-utils") | own("mkfs.erofs.sh")
    return files | {"libexec/mkfs.erofs": Path("/usr/bin/mkfs.erofs")}


def nftables(output: Output) -> Files:
    # NixOS checks the rules in a build, with a kernel in a library that Debian lacks.
    wrapper = script(f'[ -z "$NIX_BUILD_TOP" ] || exit 0\nexec {output.path}/libexec/nft "$@"')
    return {"bin/nft": wrapper, "sbin": Link("bin"), "libexec/nft": Path("/usr/sbin/nft")}


def logrotate() -> Files:
    # Debian's default is in a directory that NixOS does not create.
    wrapper = script('exec "${0%/*}/../libexec/logrotate" --state /var/lib/logrotate.status "$@"')
    return {"bin/logrotate": wrapper, "sbin": Link("bin"), "libexec/logrotate": Path("/usr/sbin/logrotate")}


def keepalived() -> Files:
    # Debian's build reads its compiled-in options from this file.
    setup = 'mkdir -p /etc/keepalived\ncp "${0%/*}/../libexec/keepalived.config-opts" /etc/keepalived/'
    return {
        "bin/keepalived": script(f'{setup}\nexec "${{0%/*}}/../libexec/keepalived" "$@"'),
        "libexec/keepalived": Path("/usr/sbin/keepalived"),
        "libexec/keepalived.config-opts": Path("/etc/keepalived/keepalived.config-opts"),
    }


def openssh() -> Files:
    others = {"etc/ssh/moduli": Path("/etc/ssh/moduli"), "libexec/sftp-server": Path("/usr/lib/openssh/sftp-server")}
    # Debian's sshd needs this directory, where that of nixpkgs uses /var/empty. A Nix build cannot create it.
    wrapper = script('mkdir -p /run/sshd 2>/dev/null\nexec "${0%/*}/../libexec/sshd" "$@"')
    files = programs("openssh-common", "openssh-client", "openssh-server") | others
    return files | {"bin/sshd": wrapper, "libexec/sshd": Path("/usr/sbin/sshd")}


def fontconfig() -> Files:
    return stubs("fc-cache") | {"etc/fonts/fonts.conf": Text(), "etc/fonts/conf.d/empty.conf": Text()}


def iptables() -> Files:
    names = [f"{family}{suffix}" for family in ("iptables", "ip6tables") for suffix in ("", "-save", "-restore")]
    return programs("iptables") | {f"bin/{name}": Link("xtables-nft-multi") for name in names}


def nginx() -> Files:
    return programs("nginx") | tree("/etc/nginx", "conf", ("sites-*", "modules-*"))


def nginx_formatter() -> Files:
    """NixOS pipes nginx.conf through this program. It adds settings that nixpkgs compiles into nginx."""
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    settings = " ".join(f"{kind}_temp_path /tmp/nginx_{kind};" for kind in kinds)
    return {"bin/nginxfmt": script(f"exec sed 's|^http {{|& {settings}|'")}


def podman(output: Output) -> Files:
    helpers = [*Path("/usr/lib/podman").iterdir(), Path("/usr/bin/conmon"), Path("/usr/bin/crun")]
    files: Files = {f"libexec/podman/{path.name}": path.resolve() for path in helpers}
    return files | programs("podman") | units_of(output, "podman")


def docker(output: Output) -> Files:
    # nixpkgs' wrapper also adds the daemon's helpers to PATH.
    helpers = programs("docker.io", "containerd", "runc") | iptables()
    files: Files = {f"libexec/{name}": entry for name, entry in helpers.items()}
    wrapper = script(f'PATH={output.path}/libexec/bin:$PATH exec dockerd "$@"')
    return files | units_of(output, "docker.io") | {"bin/dockerd": wrapper}


def firewalld(output: Output) -> Files:
    # nixpkgs' build finds its programs by their store paths, and Debian's unit gives it no PATH.
    daemon = script('PATH=/run/current-system/sw/bin exec /usr/libexec/python3 -B "${0%/*}/../libexec/firewalld" "$@"')
    policy = "share/dbus-1/system.d/FirewallD.conf"
    files: Files = {"bin/firewalld": daemon, "libexec/firewalld": Path("/usr/sbin/firewalld")}
    return files | units_of(output, "firewalld") | {policy: Path("/usr", policy)}


def replace_secret(output: Output) -> Files:
    """nixpkgs' own script. It needs a substitute only because its derivation has a compiler."""
    [source] = re.findall(r"/nix/store/\S+\.py", output.derivation.text("installPhase"))
    text = Path(source).read_text(encoding="utf-8")
    return {"bin/replace-secret": Text(f"#!/usr/libexec/python3\n{text}", executable=True)}


def switch_to_configuration() -> Files:
    program = MOUNTED_PROGRAMS / "switch-to-configuration"
    missing = script("echo 'set BLIXARD_SWITCH_TO_CONFIGURATION' >&2; exit 1")
    return {f"bin/{program.name}": program if program.exists() else missing}


def nixos_rebuild(output: Output) -> Files:
    """nixpkgs' own Python package."""
    files: Files = {}
    for path in Path(output.derivation.text("src"), "nixos_rebuild").iterdir():
        text = path.read_text(encoding="utf-8").replace("@executable@", "nixos-rebuild")
        files[f"bin/nixos_rebuild/{path.name}"] = Text(text)
    main = "#!/usr/libexec/python3 -B\nimport nixos_rebuild\nnixos_rebuild.main()\n"
    return files | {"bin/nixos-rebuild": Text(main, executable=True)}


def supervisor() -> Files:
    return {"bin/supervisord": script('exec /usr/libexec/python3 -B -m supervisor.supervisord "$@"')}


def python(output: Output) -> Files:
    """Also an environment with packages: the runtime has those of Debian."""
    [version] = re.findall(r"-(3\.\d+)", output.derivation.name)
    return {f"bin/python{suffix}": Link("/usr/libexec/python3") for suffix in ("3", version)}


def remarshal() -> Files:
    # `pkgs.formats.yaml` starts its arguments with `--from json --to yaml-1.1 --width inf`.
    return own("json2x.py") | {"bin/remarshal": script('shift 6\nexec "${0%/*}/json2x" yaml "$@"')}


def mounted(*names: str) -> Recipe:
    paths = [MOUNTED_PROGRAMS / name for name in names]
    return fixed(lambda: {f"bin/{path.name}": path for path in paths if path.exists()})


RECIPES: dict[str, Recipe] = {
    "blixard-guest-*": mounted("blixard-guest"),
    "blixard-client-*": mounted("blixard"),
    "blixard-[0-9]*": mounted("blixard", "blixardd", "blixard-dev", "blixard-lease"),
    "gitea-[0-9]*": lambda output: mounted("gitea")(output) if output.name == "out" else {},
    "ntfy-sh-[0-9]*": mounted("ntfy"),
    "docker-[0-9]*": docker,
    "firewalld-[0-9]*": firewalld,
    "*-xmltodict-*": fixed(lambda: {"bin/python3": Link("/usr/libexec/python3")} | stubs("xmllint")),
    "podman-[0-9]*": podman,
    "replace-secret": replace_secret,
    "*-supervisor-*": fixed(supervisor),
    "python3-3*[0-9]": python,
    "python3-3*-env": python,
    "*remarshal-*": fixed(remarshal),
    "systemd-*[0-9]": systemd,
    "linux-[0-9]*": kernel,
    "linux-config-*": fixed(lambda: {"": next(Path("/usr/lib/modules").glob("*/config"))}),
    "security-wrapper-*": security_wrapper,
    "make-initrd-ng-*": fixed(make_initrd),
    "postgresql-[0-9]*": fixed(postgresql),
    "postgresql-and-plugins-*": fixed(postgresql),
    "util-linux-*": util_linux,
    "erofs-utils-*": fixed(erofs_utils),
    "keepalived-[0-9]*": fixed(keepalived),
    "nftables-*": nftables,
    "logrotate-*": fixed(logrotate),
    "iptables-*": fixed(iptables),
    "nginx-[0-9]*": fixed(nginx),
    "nginx-config-formatter-*": fixed(nginx_formatter),
    "mailcap-*": fixed(lambda: {"etc/nginx/mime.types": Path("/etc/nginx/mime.types")}),
    "nixos-init-*": fixed(lambda: own("resolve-in-root.sh", "env-generator.sh") | stubs("find-etc")),
    "switch-to-configuration-*": fixed(switch_to_configuration),
    "nixos-rebuild-ng-*": nixos_rebuild,
    "json2x-*": fixed(lambda: own("json2x.py")),
    "qemu-utils-*": fixed(lambda: programs("qemu-utils") | {"libexec/qemu-bridge-helper": script("exit 1")}),
    "qemu-*": fixed(lambda: own("qemu-system-x86_64.sh") | {"libexec/qemu": Path("/usr/bin/qemu-system-x86_64")}),
    "bash-[0-9]*": fixed(lambda: binaries(bash="/usr/bin/bash") | {"bin/sh": Link("bash")}),
    "bash-interactive-*": fixed(lambda: binaries(bash="/usr/bin/bash") | {"bin/sh": Link("bash")}),
    "bash-completion-*": fixed(lambda: {"etc/profile.d/bash_completion.sh": Text()}),
    "coreutils-*": fixed(lambda: programs("coreutils") | binaries(kill="/usr/bin/kill")),
    "gawk-*": fixed(lambda: binaries(gawk="/usr/bin/gawk") | {"bin/awk": Link("gawk")}),
    "perl-[0-9]*": fixed(lambda: binaries(perl="/usr/bin/perl")),
    "lndir-*": fixed(lambda: binaries(lndir="/usr/bin/lndir")),
    "nsncd-*": fixed(lambda: binaries(nsncd="/usr/libexec/nsncd")),
    "virtiofsd-*": fixed(lambda: binaries(virtiofsd="/usr/libexec/virtiofsd")),
    "openresolv-*": fixed(lambda: binaries(resolvconf="/opt/unpacked/usr/sbin/resolvconf")),
    "nix-[0-9]*": nix,
    "shadow-*": fixed(shadow),
    "dbus-broker-*": dbus_broker,
    "dbus-[0-9]*": dbus,
    "openssh-*": fixed(openssh),
    "glibc-[0-9]*": fixed(lambda: programs("libc-bin") | {"etc/rpc": Text(), "lib/libnss_files.so.2": Text()}),
    "linux-pam-*": fixed(lambda: programs("libpam-modules-bin") | tree(PAM_MODULES, "lib/security")),
    "ncurses-*": fixed(lambda: programs("ncurses-bin") | tree("/usr/share/terminfo", "share/terminfo")),
    "kbd-*": fixed(lambda: programs("kbd") | {"share/keymaps": Directory()}),
    "tzdata-*": fixed(lambda: tree("/usr/share/zoneinfo", "share/zoneinfo")),
    "iana-etc-*": fixed(lambda: {f"etc/{name}": Path("/etc", name) for name in ("protocols", "services")}),
    "nss-cacert-*": fixed(lambda: {"etc/ssl/certs/ca-bundle.crt": Text(), "etc/ssl/trust-source": Directory()}),
    "fontconfig-[0-9]*": fixed(fontconfig),
    "kmod-blacklist-*": fixed(lambda: {"modprobe.conf": Text()}),
    "kmod-debian-aliases*": fixed(lambda: {"": Text()}),
    "libfido2-*": fixed(lambda: {"lib/libfido2.so.1": Text()}),
    "pcsclite-*": fixed(lambda: {"lib/libpcsclite_real.so.1": Text()}),
    "lvm2-*": fixed(lambda: {"bin": Directory(), "lib/tmpfiles.d/lvm2.conf": Text()}),
    "bcache-tools-*": fixed(lambda: {"bin": Directory()}),
    # NixOS links /lib64/ld-linux-x86-64.so.2 to this file.
    "stub-ld-*": fixed(lambda: {"": Path(runtime.LOADER)}),
}


def files_for(output: Output) -> Files:
    name = output.derivation.name
    if output.name in ("man", "doc", "info") or output.derivation.is_download:
        return {}
    for pattern, recipe in RECIPES.items():
        if fnmatch(name, pattern):
            return recipe(output)
    files: Files = {}
    for pattern, packages in PROGRAMS.items():
        files |= programs(*packages) if fnmatch(name, pattern) else {}
    for pattern, names in STUBS.items():
        files |= stubs(*names) if fnmatch(name, pattern) else {}
    return files
