"""A Sphinx extension that gives static/search.js the text of each section, and the synonyms.

Users ask in other words than the manual's. synonyms.txt lists the words that mean the same.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

from docutils import nodes
from sphinx.application import Sphinx

SECTIONS_FILE = "sections.js"  # A script, since a page that is opened from a file can't fetch JSON.


def _passages(parent: nodes.Node) -> Iterator[str]:
    """The paragraphs, blocks, comments and table rows, without those of subsections."""
    for child in parent.children:
        if isinstance(child, nodes.TextElement | nodes.row):
            yield child.astext()
        elif not isinstance(child, nodes.section):
            yield from _passages(child)


def _sections(app: Sphinx, page: str) -> Iterator[dict[str, str | list[str]]]:
    for section in app.env.get_doctree(page).findall(nodes.section):
        heading, *body = _passages(section)
        yield {
            "page": page,
            "pageTitle": app.env.titles[page].astext(),
            "anchor": f"#{section['ids'][0]}" if isinstance(section.parent, nodes.section) else "",
            "heading": heading,
            "passages": [passage for passage in body if not passage.startswith("<!--")],
        }


def _synonyms() -> list[list[str]]:
    lines = Path(__file__).with_name("synonyms.txt").read_text("utf-8").splitlines()
    return [line.split(", ") for line in lines if line and not line.startswith("#")]


def write_sections(app: Sphinx, error: Exception | None) -> None:
    """Write the sections of all pages to `SECTIONS_FILE`."""
    if error is None:
        sections = [section for page in sorted(app.env.found_docs) for section in _sections(app, page)]
        script = f"const SECTIONS = {json.dumps(sections)};\nconst SYNONYMS = {json.dumps(_synonyms())};\n"
        Path(app.outdir, "_static", SECTIONS_FILE).write_text(script)


def add_scripts(app: Sphinx, page: str, template: str, context: object, document: object) -> None:
    """Load the sections only on the page of results."""
    if page == "search":
        app.add_js_file(SECTIONS_FILE)
        app.add_js_file("search.js", loading_method="defer")  # After Sphinx's scripts, and before its search begins.


def setup(app: Sphinx) -> None:
    """Register the functions above."""
    app.connect("html-page-context", add_scripts)
    app.connect("build-finished", write_sections)
