"""Sphinx's configuration for the docs site, which `make site` writes to build/site.

Links to files outside docs/ lead to copies of them, as plain text. Links to folders there become text. A line that
matches `LAB` becomes the lab's page, for which each build runs the lab.
"""

from __future__ import annotations

import ast
import inspect
import re
import shutil
import sys
import textwrap
from pathlib import Path

from docutils import nodes
from sphinx.application import Sphinx

import ostraka
from ostraka import labs
from ostraka.labs.page.document import html

ROOT = Path(__file__).parent.parent
LINK = re.compile(r"\[((?:[^\[\]]|\[[^\]]*\])*)\]\((?!https?://|#)([^)#\s]+)(#[^)\s]*)?\)")
LAB = re.compile(r"^\[Lab\]\(labs\.md\): `ostraka lab (\w+)(?: --break ([\w-]+))? --view`$", re.MULTILINE)
LAB_FRAME = r'<iframe class="lab" title="The lab \1" src="../lab/\1.html#\2/1" loading="lazy"></iframe>'
ARGUMENT = re.compile(r"(?<=\.)\n(?=`\w+`(?:, `\w+`)*: )")
README = "../README.md"

sys.path.append(str(ROOT / "docs"))  # For the modules beside this file.

project = "Ostraka"
version = release = ostraka.__version__
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.autosummary", "blocking_reference", "section_search"]
myst_heading_anchors = 4
html_theme = "furo"
html_title = f"Ostraka {version}"
html_static_path = ["static"]
html_css_files = ["site.css"]
html_js_files = ["site.js"]
autodoc_member_order = "bysource"
autodoc_typehints_format = "short"
python_maximum_signature_line_length = 160  # A longer signature gets a line for each argument.
smartquotes = False  # Readers copy values such as "exact" and flags such as --force from the text.
autodoc_inherit_docstrings = False
autosummary_ignore_module_all = False
templates_path = ["api_templates"]
default_role = "literal"
exclude_patterns = ["conf.py"]
copied: set[Path] = set()  # Files outside docs/ to which pages link.


def change_links(app: Sphinx, page: str, source: list[str]) -> None:
    """Change the links of a page before Sphinx reads it."""
    path = Path(app.srcdir, page).with_suffix(".md")
    text = LAB.sub(LAB_FRAME, source[0])
    if page == "index":
        readme = Path(app.srcdir, README).read_text()
        text = text.replace("README", LINK.sub(lambda link: _changed(link, ROOT, page), readme), 1)
        source[0] = text
        return
    source[0] = LINK.sub(lambda link: _changed(link, path.parent, page), text)


def _changed(link: re.Match[str], folder: Path, page: str) -> str:
    text, target, part = link[1], (folder / link[2]).resolve(), link[3] or ""
    up = "../" * page.count("/")
    if not target.is_file():
        return text
    if target.is_relative_to(ROOT / "docs"):
        return f"[{text}]({up}{target.relative_to(ROOT / 'docs')}{part})"
    if target == ROOT / "README.md":
        return f"[{text}]({up}index.md{part})"
    copied.add(target)
    return f'<a href="{up}source/{target.relative_to(ROOT)}.txt">{text.replace("`", "")}</a>'


def copy_files(app: Sphinx, error: Exception | None) -> None:
    """Copy the files to which pages link."""
    for path in copied if error is None else ():
        copy = Path(app.outdir, "source", f"{path.relative_to(ROOT)}.txt")
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(path, copy)


def write_labs(app: Sphinx, error: Exception | None) -> None:
    """Run the labs, and write their pages."""
    for name in labs.NAMES if error is None else ():
        page = Path(app.outdir, "lab", f"{name}.html")
        page.parent.mkdir(exist_ok=True)
        page.write_text(html(name), encoding="utf-8")


def mark_rules(app: Sphinx, document: nodes.document) -> None:
    """Give the tables of rules and their tests, and their columns, the classes for site.css."""
    for table in document.findall(nodes.table):
        if "test_" in table.astext():
            table["classes"].append("rules")
            for heading in next(table.findall(nodes.row)).findall(nodes.entry):
                heading["classes"].append(nodes.make_id(heading.astext()))


def mark_code(app: Sphinx, kind: str, name: str, described: object, options: object, lines: list[str]) -> None:
    """Show those paragraphs of a docstring as code that are Python."""
    lines[:] = "\n\n".join(map(_marked, "\n".join(lines).split("\n\n"))).splitlines()


def separate_arguments(app: Sphinx, kind: str, name: str, described: object, options: object, lines: list[str]) -> None:
    """Begin a paragraph at each line of a docstring that begins to explain an argument."""
    lines[:] = ARGUMENT.sub("\n\n", "\n".join(lines)).split("\n")


def skip_second_names(app: Sphinx, kind: str, name: str, described: object, skip: bool, options: object) -> bool | None:
    """Show a class or function only under its own name. Each name in the reference must work in the next release."""
    has_name = inspect.isclass(described) or inspect.isfunction(described)
    return True if has_name and getattr(described, "__name__", name) != name else None


def _marked(paragraph: str) -> str:
    code = textwrap.dedent(paragraph).strip("\n")
    try:
        is_code = bool(ast.parse(code).body)
    except SyntaxError:
        is_code = False
    return ".. code-block:: python\n\n" + textwrap.indent(code, "    ") if is_code else paragraph


def setup(app: Sphinx) -> None:
    """Register the functions above."""
    app.connect("autodoc-process-docstring", mark_code)
    app.connect("autodoc-process-docstring", separate_arguments)
    app.connect("autodoc-skip-member", skip_second_names)
    app.connect("source-read", change_links)
    app.connect("build-finished", copy_files)
    app.connect("build-finished", write_labs)
    app.connect("doctree-read", mark_rules)
