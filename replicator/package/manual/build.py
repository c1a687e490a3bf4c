#!/usr/bin/env python3
"""Builds the manual as a site, for `make manual`: build.py NEW_FOLDER.

The site has two books, each with its own search: the user's manual, and the internals in the subfolder `internals`. A
book has its front page, and whatever links lead to from there, except the pages of the other book. Pages keep their
paths within their book. A book's table of contents follows the sections of its index.

The site must also work from a package, without the repository. So a link to a source file or a folder, such as
`proto/chat/v1/chat.proto`, leads to a page that shows it: `source/proto/chat/v1/chat.proto.html`.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from links import broken_links

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
PICTURE_SUFFIXES = {".png", ".svg"}
# Matches the path of a relative link or picture. It matches code first, because brackets in code are no link.
LINK = re.compile(r'(?<!`)(`+)(?!`).*?(?<!`)\1(?!`)|(?:(?<=\]\()|(?<=src="))(?P<path>[^\s:#)"]+)(?=[#)"])', re.DOTALL)


@dataclass(frozen=True)
class Book:
    title: str
    # Relative to the site.
    folder: Path
    # mdBook copies this page to the book's index.html, where its links work only if it is in the repository's root.
    front_page: Path
    index: Path


MANUAL = Book("replicator", Path(), Path("README.md"), Path("docs/README.md"))
INTERNALS = Book("replicator internals", Path("internals"), Path("CONTRIBUTING.md"), Path("docs/internals/README.md"))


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
    books = assign_files()
    # The manual comes first, because its folder contains the other book.
    for book in (MANUAL, INTERNALS):
        build(book, books, site)
    shutil.copy(HERE / "licenses.txt", site)
    if broken := broken_links(site):
        sys.exit("these links lead nowhere on the site:\n" + "\n".join(broken))
    print(site / "index.html")


def assign_files() -> dict[Path, Book]:
    """Returns the book of each file that links lead to. The manual gets the unlisted files that both books link to."""
    listed = [page for pages in sections(INTERNALS.index).values() for page in pages]
    books = dict.fromkeys([INTERNALS.front_page, INTERNALS.index, *listed], INTERNALS)
    books[MANUAL.front_page] = MANUAL
    for book in (MANUAL, INTERNALS):
        files = [file for file in books if books[file] == book]
        for file in files:
            targets = [] if file.suffix in PICTURE_SUFFIXES else linked_files(file, markdown(file))
            for target in targets:
                if target not in books:
                    books[target] = book
                    files.append(target)
    return books


def build(book: Book, books: dict[Path, Book], site: Path) -> None:
    """Builds `book` into its folder of `site`. `books` is the result of `assign_files`."""
    files = [file for file in books if books[file] == book]
    with tempfile.TemporaryDirectory() as folder:
        project = Path(folder)
        for name in ("book.toml", "manual.css"):
            shutil.copy(HERE / name, project)
        for file in files:
            copy = project / "src" / path_in_book(file)
            copy.parent.mkdir(parents=True, exist_ok=True)
            if file.suffix in PICTURE_SUFFIXES:
                shutil.copy(ROOT / file, copy)
            else:
                copy.write_text(with_links_into_site(file, books), encoding="utf-8")
        (project / "src/SUMMARY.md").write_text(table_of_contents(book, files), encoding="utf-8")
        variables = {**os.environ, "RUST_LOG": "warn", "MDBOOK_LOG": "warn", "MDBOOK_BOOK__TITLE": book.title}
        subprocess.run(["mdbook-mermaid", "install", project], check=True, env=variables)
        # mermaid-init.js looks for the theme buttons of an older mdBook, and throws. Mermaid also starts without it.
        (project / "mermaid-init.js").write_text("")
        subprocess.run(["mdbook", "build", "--dest-dir", site / book.folder, project], check=True, env=variables)


def path_in_book(file: Path) -> Path:
    """Returns where its book has a file or folder of the repository."""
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


def with_links_into_site(page: Path, books: dict[Path, Book]) -> str:
    """Returns the Markdown of `page`, with each link leading into the book that has its target."""

    def path_in_site(file: Path) -> Path:
        return books[file].folder / path_in_book(file)

    def replace(found: re.Match[str]) -> str:
        if not found["path"]:
            return found[0]
        return os.path.relpath(path_in_site(resolve(page, found["path"])), path_in_site(page).parent)

    return LINK.sub(replace, markdown(page))


def sections(index: Path) -> dict[str, list[Path]]:
    """Returns the files that each section of `index` links to, by heading. The introduction doesn't count."""
    return {text.splitlines()[0]: linked_files(index, text) for text in markdown(index).split("\n## ")[1:]}


def table_of_contents(book: Book, files: list[Path]) -> str:
    """Returns mdBook's SUMMARY.md. It must list every page once, so those that the index lacks come last."""
    unlisted = {file for file in files if file.suffix not in PICTURE_SUFFIXES}

    def entries(prefix: str, pages: list[Path]) -> list[str]:
        new = [page for page in dict.fromkeys(pages) if page in unlisted]
        unlisted.difference_update(new)
        return [f"{prefix}[{title(page)}]({path_in_book(page)})" for page in new]

    lines = entries("", [book.front_page, book.index])
    for heading, pages in sections(book.index).items():
        if listed := entries("- ", pages):
            lines += [f"\n# {heading}\n", *listed]
    lines += ["\n# From the repository\n", *entries("- ", sorted(page for page in unlisted if page.suffix == ".md"))]
    lines += ["- [Source files]()", *entries("  - ", sorted(unlisted))]
    return "\n".join(lines) + "\n"


def title(page: Path) -> str:
    heading = re.search(r"^# (.+)", markdown(page), re.MULTILINE)
    return heading[1] if heading else str(page)


if __name__ == "__main__":
    main()
