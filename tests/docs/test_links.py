"""Checks the links in the documents, and those from programs and manifests to the documents."""

from __future__ import annotations

import functools
import re

from tests.docs.blocks import CHECKOUT, FENCE, PAGES

PATH = r"(?<![\w/:])docs/[\w/-]+\.(?:md|svg|png)"
LINK = re.compile(r"\]\(([\w./-]*)(?:#([^)]*))?\)")
READMES = [
    file for folder in CHECKOUT.glob("[a-z]*/") if folder.name != "dist" for file in folder.rglob("README.md")
]


def read_without_code(page):
    return FENCE.sub("", page.read_text(encoding="utf-8"))


@functools.cache
def find_anchors(page):
    headings = re.findall(r"^#+ (.*)", read_without_code(page), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def exists(target, anchor):
    return target.exists() and (not anchor or anchor in find_anchors(target.resolve()))


def list_sources():
    folders = [file.parent for file in CHECKOUT.glob("*/__init__.py")]
    for folder in (*folders, CHECKOUT / "hack", CHECKOUT / "manifests"):
        for file in folder.rglob("*"):
            if file.suffix in {".py", ".c", ".h", ".sh", ".yaml", ".tpl", ".txt", ".json", ".md"}:
                yield file
    yield from (CHECKOUT / "Makefile", CHECKOUT / "Dockerfile")


def test_links_lead_somewhere():
    broken = [
        f"{page.relative_to(CHECKOUT)}: {name}#{anchor}"
        for page in (*CHECKOUT.glob("*.md"), *READMES, *PAGES)
        for name, anchor in LINK.findall(read_without_code(page))
        if not exists(page.parent / name if name else page, anchor)
    ]
    assert broken == []


def test_programs_and_manifests_name_pages_and_sections_that_exist():
    links = set()
    for file in list_sources():
        text = file.read_text(encoding="utf-8")
        if "docs/" not in text:
            continue
        for constant, page in re.findall(rf'^(\w+): Final = "({PATH})"', text, re.MULTILINE):
            text = text.replace(f"{{{constant}}}", page)
        links.update(re.findall(rf"({PATH})(?:#([\w-]+))?", text))
    assert ("docs/install/migrating.md", "flux") in links  # shows that the search finds links
    assert [(page, anchor) for page, anchor in sorted(links) if not exists(CHECKOUT / page, anchor)] == []


def test_the_index_lists_every_page():
    index = CHECKOUT / "docs/README.md"
    listed = {index.parent / name for name, _ in LINK.findall(read_without_code(index))}
    assert [page for page in CHECKOUT.glob("docs/**/*.md") if page not in {index, *listed}] == []
