"""Checks the links in the documents, and those from programs and manifests to the documents."""

from __future__ import annotations

import re
from pathlib import Path

from tests.docs.blocks import CHECKOUT


def find_anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.*)", page.read_text(encoding="utf-8"), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_links_lead_somewhere() -> None:
    broken = []
    for page in (*CHECKOUT.glob("*.md"), *CHECKOUT.glob("*/*.md")):
        for name, anchor in re.findall(r"\]\(([\w./-]*)(?:#([^)]*))?\)", page.read_text(encoding="utf-8")):
            target = page.parent / name if name else page
            if not target.exists() or (anchor and anchor not in find_anchors(target)):
                broken.append(f"{page.name}: {name}#{anchor}")
    assert broken == []


def test_programs_and_manifests_name_pages_and_sections_that_exist() -> None:
    packages = [file.parent for file in CHECKOUT.glob("*/__init__.py") if file.parent.name != "tests"]
    files = [file for package in packages for file in package.rglob("*.py")]
    links = set()
    for file in (*files, *CHECKOUT.glob("manifests/**/*.yaml")):
        text = file.read_text(encoding="utf-8")
        for constant, page in re.findall(r'^(\w+): Final = "(docs/[\w-]+\.md)"', text, re.MULTILINE):
            text = text.replace(f"{{{constant}}}", page)
        links.update(re.findall(r"(docs/[\w-]+\.md)(?:#([\w-]+))?", text))
    assert ("docs/migrating.md", "flux") in links  # a known link, to show that the search finds links
    for page, anchor in links:
        assert anchor in {"", *find_anchors(CHECKOUT / page)}, page


def test_the_readme_lists_every_page() -> None:
    index = (CHECKOUT / "README.md").read_text(encoding="utf-8").partition("## Documentation")[2]
    assert set(re.findall(r"docs/([\w-]+\.md)", index)) == {page.name for page in CHECKOUT.glob("docs/*.md")}
