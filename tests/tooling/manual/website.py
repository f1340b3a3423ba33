"""The manual as a web site with a search, built by Zensical: ``just docs`` and ``just site``.

The pages are written to be read in the repository, and link to examples and other files outside
``docs``. So the site is built from a copy that has the repository's layout, in which each such file
or folder has become a page. A dead link or anchor fails the build.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[3]
PLACE = ROOT / "build" / "manual"
INDEX = Path("docs", "README.md")
CODE_OR_LINK = re.compile(
    r"^```.*?^```|\]\((?P<target>[^)#:\s]+)(?=[)#])", re.MULTILINE | re.DOTALL
)
"""Blocks of code are matched too, so that nothing in them is taken for a link."""
SETTINGS = {
    "site_name": "TRex",
    "docs_dir": "pages",
    "site_dir": "site",
    "use_directory_urls": False,
    "theme": {
        "font": False,  # it would be loaded from another host
        "features": ["content.code.copy", "navigation.footer", "navigation.sections"],
    },
    "validation": {"invalid_links": True, "invalid_link_anchors": True},
    "markdown_extensions": [
        "tables",
        "pymdownx.highlight",
        "pymdownx.superfences",
        {"pymdownx.quotes": {"callouts": True}},  # GitHub's "> [!WARNING]"
        {"toc": {"permalink": True}},
    ],
}


def page_for(source: Path) -> Path:
    """The name under which a file or folder is in the copy."""
    if source.is_dir():
        return source / "README.md"
    if source.suffix in (".md", ".svg"):
        return source
    return source.with_name(f"{source.name}.md")


def in_zensicals_dialect(text: str) -> str:
    """Zensical reads lists and line breaks otherwise than GitHub, for which the pages are made."""
    parts = re.split(r"(^```.*?^```)", text, flags=re.MULTILINE | re.DOTALL)
    for at in range(0, len(parts), 2):  # those between the blocks of code
        prose = parts[at].replace("\\\n", "<br>\n")
        prose = re.sub(r"^ {2,3}(?=\S)", "    ", prose, flags=re.MULTILINE)
        # After an item's second paragraph, the next item needs an empty line.
        parts[at] = re.sub(r"(\n\n(?: {4}.*\n)+)(?=- |\d+\. )", r"\1\n", prose)
    return "".join(parts)


def as_markdown(source: Path) -> str:
    """A page as it is, a folder as a list of its files, and any other file as a block of code."""
    if source.is_dir():
        names = sorted(each.name for each in source.iterdir() if each.name[0] not in "._")
        return f"# {source.name}/\n\n" + "".join(f"- [{name}]({name})\n" for name in names)
    if source.suffix == ".md":
        return in_zensicals_dialect(source.read_text())
    hidden = "---\nsearch:\n  exclude: true\n---\n"
    return f"{hidden}# {source.name}\n\n```{source.suffix[1:]}\n{source.read_text()}\n```\n"


def copy_pages(root: Path, pages: Path) -> None:
    """Copy the index, and all that can be reached from it."""
    waiting = [root / INDEX]
    while waiting:
        source = waiting.pop()
        if page_for(source).exists():
            source = page_for(source)  # a folder's own README
        copy = pages / page_for(source).relative_to(root)
        if copy.exists():
            continue
        copy.parent.mkdir(parents=True, exist_ok=True)
        if source.suffix == ".svg":
            shutil.copy(source, copy)
            continue
        text, linked = with_links_to_pages(as_markdown(source), page_for(source).parent)
        copy.write_text(text)
        waiting += linked


def with_links_to_pages(text: str, folder: Path) -> tuple[str, list[Path]]:
    """``text`` with its links leading to pages, and the files that they led to."""
    linked = []

    def change(found: re.Match[str]) -> str:
        if found["target"] is None:
            return found[0]
        target = (folder / found["target"]).resolve()
        if not target.exists():  # Zensical would notice only a missing page
            raise FileNotFoundError(f"A page in {folder} links to {found['target']}")
        linked.append(target)
        return f"]({os.path.relpath(page_for(target), folder)}"

    return CODE_OR_LINK.sub(change, text), linked


def entries(root: Path, text: str, folder: Path) -> list[dict[str, str]]:
    """The pages that ``text`` links to. A part of the manual with its own index adds its pages."""
    found = []
    for title, target in re.findall(r"\[([^]]+)\]\(([^)#]+\.md)\)", text):
        page = Path(os.path.normpath(folder / target))
        found.append({title[0].upper() + title[1:]: str(page)})
        if page.name == INDEX.name and page.parent.parent == INDEX.parent:
            found += entries(root, (root / page).read_text(), page.parent)
    return found


def navigation(root: Path) -> list[dict[str, object]]:
    """The sections of the index, each with the pages that it links to."""
    _, *sections = (root / INDEX).read_text().split("\n## ")
    listed = ({each.splitlines()[0]: entries(root, each, INDEX.parent)} for each in sections)
    return [{"Contents": str(INDEX)}, *listed]


def build(root: Path = ROOT, place: Path = PLACE) -> subprocess.CompletedProcess[str]:
    """Build the site of the repository ``root`` into ``place/site``."""
    shutil.rmtree(place, ignore_errors=True)
    copy_pages(root.resolve(), place / "pages")
    settings = place / "mkdocs.yml"
    settings.write_text(json.dumps({**SETTINGS, "nav": navigation(root)}))  # JSON is YAML too
    command = [sys.executable, "-m", "zensical", "build", "--strict", "--config-file", settings]
    return subprocess.run(command, cwd=place, capture_output=True, text=True, timeout=200)


if __name__ == "__main__":
    built = build()
    print(built.stdout + built.stderr, end="")
    sys.exit(built.returncode)
