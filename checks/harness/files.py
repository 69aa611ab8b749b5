"""The contents of a substitute, as a description that can be compared before anything is copied."""

import hashlib
import os
import re
import shutil
import subprocess
from dataclasses import dataclass
from fnmatch import fnmatch
from functools import cache
from pathlib import Path


@dataclass(frozen=True)
class Link:
    target: str


@dataclass(frozen=True)
class Text:
    content: str = ""
    executable: bool = False


@dataclass(frozen=True)
class Directory:
    pass


# A `Path` is a file to copy.
Entry = Path | Link | Text | Directory
# Entries by their path in the substitute. The path "" makes the substitute a single file.
Files = dict[str, Entry]

STORE_PATH = re.compile(r"/nix/store/[0-9a-z]{32}-[\w+.-]+")


@cache
def files_of(package: str) -> list[Path]:
    """The installed files and symlinks of a Debian package."""
    listing = subprocess.run(["dpkg-query", "--listfiles", package], check=True, stdout=subprocess.PIPE, text=True)
    return [Path(line) for line in listing.stdout.splitlines() if os.path.isfile(line)]


def programs(*packages: str) -> Files:
    """The programs of Debian packages, in `bin` and `sbin`."""
    found = [path for package in packages for path in files_of(package) if path.parent.name in ("bin", "sbin")]
    originals = {path for path in found if not path.is_symlink()}
    files: Files = {"sbin": Link("bin")}
    for path in found:
        original = path.resolve()
        is_alias = original in originals and original.name != path.name
        files[f"bin/{path.name}"] = Link(original.name) if is_alias else original
    return files


def tree(source: str, target: str, without: tuple[str, ...] = ()) -> Files:
    """A Debian directory, except for the relative paths that match `without`. Only its internal symlinks are kept."""
    root = Path(source)
    files: Files = {target: Directory()}
    for path in sorted(root.rglob("*")):
        relative = path.relative_to(root)
        if any(fnmatch(str(part), pattern) for part in (relative, *relative.parents) for pattern in without):
            continue
        if path.is_symlink() and path.resolve().is_relative_to(root):
            files[f"{target}/{relative}"] = Link(os.path.relpath(path.resolve(), path.parent))
        elif path.is_file():
            files[f"{target}/{relative}"] = path.resolve()
        elif path.is_dir() and not path.is_symlink():
            files[f"{target}/{relative}"] = Directory()
    return files


def script(body: str) -> Text:
    return Text(f"#!/bin/sh\n{body}\n", executable=True)


def stubs(*names: str) -> Files:
    """Programs that do nothing and succeed."""
    return {f"bin/{name}": script("exit 0") for name in names}


def references(files: Files) -> set[str]:
    """The store paths that the links and texts name."""
    texts = [repr(entry) for entry in files.values() if isinstance(entry, Link | Text)]
    return {path for text in texts for path in STORE_PATH.findall(text)}


def fingerprint(files: Files) -> str:
    def describe(entry: Entry) -> str:
        if not isinstance(entry, Path):
            return repr(entry)
        status = entry.stat()
        return f"{entry} {status.st_size} {status.st_mtime_ns}"

    return hashlib.sha256(repr([(name, describe(files[name])) for name in sorted(files)]).encode()).hexdigest()


def write(files: Files, root: Path) -> None:
    remove(root)
    if "" not in files:
        root.mkdir(parents=True)
    for name, entry in files.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        match entry:
            case Directory():
                path.mkdir(exist_ok=True)
            case Link(target):
                path.symlink_to(target)
            case Text(content, executable):
                path.write_text(content, encoding="utf-8")
                path.chmod(0o755 if executable else 0o644)
            case Path():
                shutil.copyfile(entry, path)
                path.chmod(0o755 if entry.stat().st_mode & 0o100 else 0o644)


def remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)
