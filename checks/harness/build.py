"""Builds derivations of real NixOS, with Debian's programs in place of the packages that nixpkgs would compile.

    build.py NAME...

Each NAME is a set of derivations in systems.nix. The output is a JSON object with the store path of each `NAME.MEMBER`.
Runs as root in the harness's Debian system; README.md describes the method.
"""

import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path

import derivations
import files
import runtime
import substitutes
from derivations import Output

# The fingerprint of each substitute in the store.
FINGERPRINTS = Path("/nix/var/substitutes.json")
# The caller mounts the checkouts here, and the root file system of the hosts.
SOURCES = Path("/mnt/sources")
ROOT = Path("/mnt/root")

FLAKE = """{{
  inputs.nixpkgs = {{ {nixpkgs} }};
  inputs.microvm = {{ {microvm} inputs.nixpkgs.follows = "nixpkgs"; inputs.spectrum.follows = "nixpkgs"; }};
  inputs.blixard = {{ {blixard} inputs.nixpkgs.follows = "nixpkgs"; inputs.microvm.follows = "microvm"; }};
  {optional}
  outputs = inputs: {{ systems = import (inputs.blixard + "/checks/harness/systems.nix") inputs; }};
}}"""


def run(*command: str, text: str = "") -> list[str]:
    """Returns the words of a command's output."""
    done = subprocess.run(command, input=text, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"`{' '.join(command[:2])}` failed with status {done.returncode}")
    return done.stdout.split()


def nix_store(*arguments: str, text: str = "") -> list[str]:
    return run("nix-store", *arguments, text=text)


def valid(paths: Iterable[str]) -> set[str]:
    paths = set(paths)
    return paths - set(nix_store("--check-validity", "--print-invalid", *paths))


def delete_with_dependents(outputs: list[Output]) -> None:
    """Deletes outdated substitutes, and everything that was built with them."""
    changed = {output.derivation.path for output in outputs}
    dependents = [derivations.read(path) for path in nix_store("--query", "--referrers-closure", *changed)]
    paths = [output.path for output in outputs]
    pending = [derivation for derivation in dependents if derivations.is_buildable(derivation)]
    while affected := [derivation for derivation in pending if changed & derivation.inputs.keys()]:
        changed |= {derivation.path for derivation in affected}
        paths += [path for derivation in affected for path in derivation.outputs.values()]
        pending = [derivation for derivation in pending if derivation.path not in changed]
    nix_store("--delete", *nix_store("--query", "--referrers-closure", *valid(paths)))


def register(contents: dict[str, files.Files]) -> None:
    """Writes the store paths that do not exist yet, and tells Nix that they are valid."""
    records = []
    for path in contents.keys() - valid(contents):
        files.write(contents[path], Path(path))
        references = files.references(contents[path]) - {path}
        # The empty line stands for an unknown deriver.
        records += [path, "", str(len(references)), *references]
    nix_store("--register-validity", text="".join(f"{line}\n" for line in records))


def substitute(outputs: list[Output]) -> None:
    contents = {output.path: substitutes.files_for(output) for output in outputs}
    current = {path: files.fingerprint(entries) for path, entries in contents.items()}
    stored = json.loads(FINGERPRINTS.read_text()) if FINGERPRINTS.exists() else {}
    outdated = [output for output in outputs if stored.get(output.path, current[output.path]) != current[output.path]]
    if outdated:
        delete_with_dependents(outdated)
    FINGERPRINTS.write_text(json.dumps(stored | current))
    register(contents | {runtime.store_path(): runtime.contents()})


def check_plan(roots: list[str], expected: set[str]) -> None:
    """Exits if Nix would build anything else. One missing substitute would start the whole bootstrap of nixpkgs."""
    plan = subprocess.run(["nix-store", "--realise", "--dry-run", *roots], capture_output=True, text=True, check=True)
    unexpected = set(re.findall(r"/nix/store/\S+", plan.stderr)) - expected
    if unexpected:
        sys.exit(f"the build would compile or download {len(unexpected)} paths, such as {min(unexpected)}")


def link_runtime() -> None:
    """Updates the hosts' root file system. Running hosts use it, so unchanged links stay in place."""
    for name, link in runtime.root_links().items():
        path = ROOT / name
        if not path.is_symlink() or str(path.readlink()) != link.target:
            files.write({"": link}, path)


def add_source(name: str) -> str:
    """Copies a source tree to the store, and returns the attributes of a flake input for it."""
    [path] = run("nix", "store", "add", "--name", "source", str(SOURCES / name))
    [digest] = run("nix", "hash", "convert", *nix_store("--query", "--hash", path))
    return f'type = "path"; path = "{path}"; narHash = "{digest}";'


def evaluate(names: list[str]) -> dict[str, dict[str, str]]:
    """Returns the derivations in these attributes of systems.nix."""
    with tempfile.TemporaryDirectory() as directory:
        inputs = {name: add_source(name) for name in ("nixpkgs", "microvm", "blixard")}
        others = sorted({path.name for path in SOURCES.iterdir()} - inputs.keys())
        optional = " ".join(f"inputs.{name} = {{ {add_source(name)} flake = false; }};" for name in others)
        Path(directory, "flake.nix").write_text(FLAKE.format(**inputs, optional=optional), encoding="utf-8")
        paths = "builtins.mapAttrs (_: derivation: derivation.drvPath)"
        command = ["nix", "eval", "--json", "--quiet", "--no-allow-import-from-derivation", "--apply", paths]
        return {name: json.loads("".join(run(*command, f"path:{directory}#systems.{name}"))) for name in names}


def build(roots: list[str]) -> str:
    """Builds the derivations, and returns a file that registers their build inputs with `nix-store --load-db`."""
    built, outputs = derivations.split(roots)
    substitute(outputs)
    link_runtime()
    check_plan(roots, built)
    sandbox = " ".join(f"{target}={runtime.store_path()}/{source}" for target, source in runtime.SANDBOX.items())
    options = ["--option", "sandbox-paths", sandbox, "--max-jobs", "auto", "--keep-going", "--no-build-output"]
    nix_store("--realise", *options, *roots)

    results = [path for derivation in built for path in derivations.read(derivation).outputs.values()]
    closure = nix_store("--query", "--requisites", *valid(results), *(output.path for output in outputs))
    with tempfile.TemporaryDirectory() as directory:
        registration = Path(directory, "build-inputs")
        with registration.open("wb") as file:
            subprocess.run(["nix-store", "--dump-db", *closure], stdout=file, check=True)
        return nix_store("--add", str(registration))[0]


def main() -> None:
    sets = evaluate(sys.argv[1:])
    registration = build([path for members in sets.values() for path in members.values()])
    outputs = {
        f"{name}.{member}": derivations.read(path).outputs["out"]
        for name, members in sets.items()
        for member, path in members.items()
    }
    print(json.dumps(outputs | {"buildInputs": registration}))


if __name__ == "__main__":
    main()
