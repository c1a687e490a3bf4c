#!/usr/bin/env python3
"""Builds the manual as a site with a search, for `make manual`: build.py NEW_FOLDER.

The site has the README, and whatever its links lead to. Pages keep their paths, so a link means the same in the
repository and on the site. The table of contents follows the sections of docs/README.md.

The site must also work from a package, without the repository. So a link to a source file or a folder, such as
`proto/chat/v1/chat.proto`, leads to a page that shows it: `source/proto/chat/v1/chat.proto.html`.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from links import broken_links

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
FRONT_PAGE = Path("README.md")
INDEX = Path("docs/README.md")
PICTURE_SUFFIXES = {".png", ".svg"}
# Matches the path of a relative link or picture. It matches code first, because brackets in code are no link.
LINK = re.compile(r'(?<!`)(`+)(?!`).*?(?<!`)\1(?!`)|(?:(?<=\]\()|(?<=src="))(?P<path>[^\s:#)"]+)(?=[#)"])', re.DOTALL)


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit("usage: build.py NEW_FOLDER")
    site = Path(sys.argv[1]).resolve()
    # mdBook empties the folder that it writes to.
    if site.exists():
        sys.exit(f"can't build the manual into {site}: it exists already")
    for program in ("mdbook", "mdbook-mermaid"):
        if not shutil.which(program):
            sys.exit(f"can't build the manual: there is no {program}. `cargo install {program}` installs it")
    with tempfile.TemporaryDirectory() as folder:
        book = Path(folder)
        for name in ("book.toml", "manual.css"):
            shutil.copy(HERE / name, book)
        files = gather_files(book / "src")
        (book / "src/SUMMARY.md").write_text(table_of_contents(files), encoding="utf-8")
        quiet = {**os.environ, "RUST_LOG": "warn", "MDBOOK_LOG": "warn"}
        subprocess.run(["mdbook-mermaid", "install", book], check=True, env=quiet)
        # mermaid-init.js looks for the theme buttons of an older mdBook, and throws. Mermaid also starts without it.
        (book / "mermaid-init.js").write_text("")
        subprocess.run(["mdbook", "build", "--dest-dir", site, book], check=True, env=quiet)
    shutil.copy(HERE / "licenses.txt", site)
    if broken := broken_links(site):
        sys.exit("these links lead nowhere on the site:\n" + "\n".join(broken))
    print(site / "index.html")


def gather_files(destination: Path) -> list[Path]:
    """Writes each file that links lead to into `destination`. Returns their paths in the repository."""
    files = [FRONT_PAGE]
    for file in files:
        copy = destination / path_in_book(file)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if file.suffix in PICTURE_SUFFIXES:
            shutil.copy(ROOT / file, copy)
            continue
        text = markdown(file)
        files.extend(target for target in linked_files(file, text) if target not in files)
        copy.write_text(with_links_into_book(file, text), encoding="utf-8")
    return files


def path_in_book(file: Path) -> Path:
    """Returns where the book has a file or folder of the repository."""
    return file if file.suffix in {".md", *PICTURE_SUFFIXES} else Path(f"source/{file}.md")


def markdown(file: Path) -> str:
    """Returns a page as it is, a source file as a block of code, and a folder as a list of links."""
    if (ROOT / file).is_dir():
        # Subfolders and binary files may be left over from a build.
        names = sorted(entry.name for entry in (ROOT / file).iterdir() if is_text_file(entry))
        return f"# {file}\n\n" + "".join(f"- [{name}]({file.name}/{name})\n" for name in names)
    text = (ROOT / file).read_text(encoding="utf-8")
    if file.suffix == ".md":
        return text
    fence = "```" + max(re.findall("`*", text), key=len)
    return f"# {file}\n\n{fence}{file.suffix[1:] or 'text'}\n{text.rstrip()}\n{fence}\n"


def is_text_file(path: Path) -> bool:
    return path.is_file() and b"\0" not in path.read_bytes()


def resolve(page: Path, link: str) -> Path:
    """Returns the path in the repository that a link on `page` leads to."""
    target = Path(os.path.normpath(page.parent / link))
    if target.is_absolute() or ".." in target.parts or not (ROOT / target).exists():
        sys.exit(f"{page} links to {link}, which isn't in the repository")
    return target


def linked_files(page: Path, text: str) -> list[Path]:
    return [resolve(page, found["path"]) for found in LINK.finditer(text) if found["path"]]


def with_links_into_book(page: Path, text: str) -> str:
    def replace(found: re.Match[str]) -> str:
        if not found["path"]:
            return found[0]
        return os.path.relpath(path_in_book(resolve(page, found["path"])), path_in_book(page).parent)

    return LINK.sub(replace, text)


def table_of_contents(files: list[Path]) -> str:
    """Returns mdBook's SUMMARY.md. It must list every page once, so those that the index lacks come last."""
    unlisted = {file for file in files if file.suffix not in PICTURE_SUFFIXES}

    def entries(prefix: str, pages: list[Path]) -> list[str]:
        new = [page for page in dict.fromkeys(pages) if page in unlisted]
        unlisted.difference_update(new)
        return [f"{prefix}[{title(page)}]({path_in_book(page)})" for page in new]

    lines = entries("", [FRONT_PAGE, INDEX])
    for section in markdown(INDEX).split("\n## ")[1:]:
        lines += [f"\n# {section.splitlines()[0]}\n", *entries("- ", linked_files(INDEX, section))]
    lines += ["\n# From the repository\n", *entries("- ", sorted(page for page in unlisted if page.suffix == ".md"))]
    lines += ["- [Source files]()", *entries("  - ", sorted(unlisted))]
    return "\n".join(lines) + "\n"


def title(page: Path) -> str:
    heading = re.search(r"^# (.+)", markdown(page), re.MULTILINE)
    return heading[1] if heading else str(page)


if __name__ == "__main__":
    main()
