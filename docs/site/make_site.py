"""Builds the documentation as a site with mdBook. Usage: make_site.py OUTPUT_DIRECTORY

The table of contents comes from the index pages, so a page that none of them lists is an error.
"""

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
# Code and escapes are matched first, so that they stay text.
TEXT = r"```.*?```|`[^`\n]*`|\\."
LINK = re.compile(TEXT + r"|\[(?P<text>[^\]\n]+)\]\((?P<path>[^):#\s]+)(?P<anchor>#[^)]*)?\)", re.DOTALL)
ROW = re.compile(r"^\| \[([^\]]+)\]\(([^)#]+\.md)\) \|", re.MULTILINE)


def site_name(path: str) -> str:
    """mdBook renames these pages, but not the links to them."""
    return path.replace("README.md", "index.md")


class Contents:
    """The text of SUMMARY.md, and the pages in it."""

    def __init__(self) -> None:
        self.lines = ["# Summary"]
        self.pages: list[Path] = []

    def add_part(self, title: str) -> None:
        self.lines.append(f"\n# {title}\n")

    def add(self, page: Path, title: str = "", marker: str = "- ") -> None:
        page = page.resolve()
        title = title or page.read_text().partition("\n")[0].removeprefix("# ")
        self.lines.append(f"{marker}[{title}]({site_name(str(page.relative_to(ROOT)))})")
        self.pages.append(page)


def table_of_contents() -> Contents:
    contents = Contents()
    manual = DOCS / "manual/README.md"
    contents.add(ROOT / "README.md", "Introduction", marker="")
    contents.add(manual, "All pages by task", marker="")
    for section in manual.read_text().split("\n## ")[1:]:
        contents.add_part(section.partition("\n")[0])
        for title, path in ROW.findall(section):
            contents.add(manual.parent / path, title)
    contents.add_part("For developers")
    contents.add(ROOT / "CONTRIBUTING.md")
    for page in sorted(DOCS.glob("dev/*.md")) + sorted(ROOT.glob("checks/*/README.md")):
        contents.add(page, marker="  - ")
    for index in [DOCS / "design/architecture.md", DOCS / "adr/README.md"]:
        contents.add(index)
        for _, path in ROW.findall(index.read_text()):
            contents.add(index.parent / path, marker="  - ")
    return contents


def stage(page: Path, pages: list[Path], source: Path) -> None:
    """Copies a page with its images and downloads. A link to source code becomes its path."""

    def write(file: Path, data: bytes) -> None:
        copy = source / site_name(str(file.relative_to(ROOT)))
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_bytes(data)

    def rewrite(link: re.Match[str]) -> str:
        if not link["path"]:
            return link[0]
        target = (page.parent / link["path"]).resolve()
        if not target.exists():
            sys.exit(f"error: {page.relative_to(ROOT)} links to {link['path']}, which does not exist")
        if target in pages:
            return f"[{link['text']}]({site_name(link['path'])}{link['anchor'] or ''})"
        if target.is_relative_to(DOCS):
            write(target, target.read_bytes())
            return link[0]
        return f"{link['text']} (`{target.relative_to(ROOT)}`)"

    write(page, LINK.sub(rewrite, page.read_text()).encode())


def build(output: Path) -> None:
    contents = table_of_contents()
    for page in sorted(set(DOCS.rglob("*.md")) - set(contents.pages)):
        sys.exit(f"error: no index lists {page.relative_to(ROOT)}; add a row for it, as in docs/manual/README.md")
    with tempfile.TemporaryDirectory() as directory:
        book = Path(directory)
        for name in ["book.toml", "site.css"]:
            shutil.copyfile(DOCS / "site" / name, book / name)
        for page in contents.pages:
            stage(page, contents.pages, book / "src")
        (book / "src/SUMMARY.md").write_text("\n".join(contents.lines) + "\n")
        subprocess.run(["mdbook", "build", book], check=True)
        # mdBook would empty the output directory, whatever it holds.
        shutil.copytree(book / "book", output, dirs_exist_ok=True)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    if not shutil.which("mdbook"):
        sys.exit("error: mdbook is not installed; put it on the PATH or run .ci/install-linters")
    build(Path(sys.argv[1]))
