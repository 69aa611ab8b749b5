"""Stands in for make-initrd-ng: `make_initrd LIST ROOT` copies the listed store paths, and adds Debian's libraries."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

LIBRARIES = Path("/usr/lib/x86_64-linux-gnu")
LOADER = LIBRARIES / "ld-linux-x86-64.so.2"
# systemd opens these at run time.
OPTIONAL_LIBRARIES = ("acl", "blkid", "cap", "kmod", "lzma", "mount", "pcre2-8", "seccomp", "zstd")

# The root file system of a guest is empty, and NixOS's activation already needs Debian's libraries there.
LINK_UNIT = """\
[Unit]
Description=Link Debian's runtime into the root file system
DefaultDependencies=no
RequiresMountsFor=/sysroot
Before=initrd-fs.target

[Service]
Type=oneshot
ExecStart=/bin/cp -a /debian-root/. /sysroot
"""


class Initrd:
    def __init__(self, root: Path) -> None:
        self.root = root
        self.programs: list[Path] = []

    def inside(self, path: Path) -> Path:
        target = self.root / path.relative_to("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        return target

    def copy(self, path: Path) -> None:
        """Copies a file or a directory to the same path, with the targets of its symlinks."""
        for parent in reversed(path.parents):
            if parent.is_symlink():
                self.copy(parent)
                self.copy(path.parent.resolve() / path.name)
                return
        target = self.inside(path)
        if path.is_symlink():
            if not target.is_symlink():
                target.symlink_to(path.readlink())
                if path.exists() and path.resolve() != Path(os.devnull):
                    self.copy(Path(os.path.normpath(path.parent / path.readlink())))
        elif path.is_dir():
            target.mkdir(exist_ok=True)
            for child in path.iterdir():
                self.copy(child)
        elif not target.exists():
            shutil.copy(path, target)
            with path.open("rb") as file:
                self.programs += [path] if file.read(4) == b"\x7fELF" else []

    def link(self, path: str, target: str) -> None:
        link = self.inside(Path(path))
        if not link.is_symlink():
            link.symlink_to(target)

    def add_libraries(self) -> None:
        for name in OPTIONAL_LIBRARIES:
            for library in LIBRARIES.glob(f"lib{name}.so.*"):
                self.copy(library)
        for program in list(self.programs):
            listing = subprocess.run([LOADER, "--list", program], capture_output=True, text=True, check=False).stdout
            for needed in re.findall(r"=> (/\S+)", listing):
                self.copy(Path(needed))
        self.copy(LOADER)
        self.link("/lib64/ld-linux-x86-64.so.2", str(LOADER))

    def add_systemd(self) -> None:
        """Links the paths that Debian's systemd has built in to the files that NixOS selected."""
        package = (self.root / "init").readlink().parents[2]
        for directory in ("systemd", "udev"):
            self.link(f"/usr/lib/{directory}", f"{package}/lib/{directory}")
        self.link("/usr/lib/modules", "/lib/modules")
        shutil.copytree(Path(__file__).parent.parent / "root", self.root / "debian-root", symlinks=True)
        for directory, _, _ in os.walk(self.root / "debian-root"):
            os.chmod(directory, 0o755)
        units = "/usr/local/lib/systemd/system"
        self.inside(Path(units, "debian-runtime.service")).write_text(LINK_UNIT, encoding="utf-8")
        self.link(f"{units}/initrd-fs.target.requires/debian-runtime.service", "../debian-runtime.service")


def main() -> None:
    listing, root = sys.argv[1:]
    initrd = Initrd(Path(root))
    for entry in json.loads(Path(listing).read_text(encoding="utf-8")):
        initrd.copy(Path(entry["source"]))
        if entry.get("target"):
            initrd.link(entry["target"], entry["source"])
    initrd.add_systemd()
    initrd.add_libraries()


if __name__ == "__main__":
    main()
