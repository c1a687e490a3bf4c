"""Checks the links of the built site.

The tests of the manual check links as GitHub resolves them. mdBook makes its own names for pages and headings, so
`limits.md#long-queries` is checked again here, as a browser would follow it.
"""

from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    """The anchors of one HTML file, and the addresses of its links, pictures and scripts."""

    def __init__(self, file: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.addresses: list[str] = []
        self.feed(file.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src") and tag != "base":
                self.addresses.append(value)


def broken_links(site: Path) -> list[str]:
    """Returns a line for each link whose file or anchor the site lacks. Links to other sites aren't followed."""
    pages = {file.resolve(): Page(file) for file in sorted(site.rglob("*.html"))}

    def exists(file: Path, address: str) -> bool:
        url = urlsplit(address)
        if url.scheme:
            return True
        target = (file.parent / unquote(url.path)).resolve() if url.path else file
        if url.fragment:
            return target in pages and unquote(url.fragment) in pages[target].anchors
        return target.is_file()

    links = ((file, address) for file, page in pages.items() for address in page.addresses)
    return [f"{file}: {address}" for file, address in links if not exists(file, address)]
