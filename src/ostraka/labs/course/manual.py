"""The manual as HTML pages, rendered from its Markdown, and the code to which it links.

A file's address is its path in the repository, such as `/docs/start/cap.md`. A wheel has the same files as a checkout,
except the tests and the top folder's own. A link to one of those becomes plain text.
"""

from __future__ import annotations

import posixpath
import re
from collections import Counter
from collections.abc import Callable, Sequence
from html import escape
from importlib.resources import files
from pathlib import Path
from string import Template
from typing import Final
from urllib.parse import urlsplit

from markdown_it import MarkdownIt
from markdown_it.token import Token
from pygments import highlight
from pygments.formatters.html import HtmlFormatter
from pygments.lexers import find_lexer_class_for_filename, get_lexer_by_name
from pygments.lexers.special import TextLexer
from pygments.util import ClassNotFound

import ostraka
from ostraka.style_sheet import base_style

LESSONS: Final = {
    "/docs/start/election.md": "Election",
    "/docs/start/consensus.md": "Consensus",
    "/docs/start/consistency.md": "Consistency",
    "/docs/start/cap.md": "CAP",
    "/docs/start/distributed_transactions.md": "Transactions",
    "/docs/start/write_raft.md": "Your Raft",
}
"""The address and the short title of each lesson, in their order."""

CONTENTS: Final = "/docs/README.md"
PICTURES: Final = {".svg": "image/svg+xml", ".png": "image/png"}
TEXTS: Final = re.compile(r".+\.(md|py|proto|go|java|js|css|html|yaml|service)|Containerfile")  # The names of files.
LAB: Final = re.compile(r"^\[Lab\]\(labs\.md\): `ostraka lab (.+)`$", re.MULTILINE)  # The line that places a lab.
LONG_NAME_OR_TAG: Final = re.compile(r"<[^>]*>|[\w./]{24,}")


def find_files() -> dict[str, Path]:
    """All files that can be shown, by address. An address is only ever looked up here, and never opened as a path."""
    package = Path(ostraka.__file__).parent
    shipped = package / "manual"  # See the wheel's sources in pyproject.toml.
    root = shipped if shipped.is_dir() else package.parents[1]
    folders = {"src/ostraka": package, **{name: root / name for name in ("docs", "examples", "deploy")}}
    return {
        f"/{name}/{path.relative_to(folder).as_posix()}": path
        for name, folder in folders.items()
        for path in folder.rglob("*")
        if (path.suffix in PICTURES or TEXTS.fullmatch(path.name))
        and (folder is not package or not path.is_relative_to(shipped))
    }


class Manual:
    """Renders pages, code and folders."""

    def __init__(self, place_lab: Callable[[str], str]) -> None:
        """`place_lab` gets the arguments of an `ostraka lab` in a lesson, and returns the HTML for its place."""
        self.files: Final = find_files()
        self._place_lab: Final = place_lab
        self._markdown: Final = MarkdownIt("commonmark", {"highlight": _colored}).enable(["table", "strikethrough"])

    def answer(self, address: str) -> tuple[bytes, str] | None:
        """The body and its media type; None: there is no such file or folder."""
        path = self.files.get(address)
        if path is None:
            names = self._names_in(address)
            items = "".join(f'<li><a href="{escape(address)}/{name}">{name}</a></li>' for name in map(escape, names))
            return _page(address, f"<ul>{items}</ul>") if names else None
        if path.suffix in PICTURES:
            return path.read_bytes(), PICTURES[path.suffix]
        text = path.read_text(encoding="utf-8")
        if path.suffix == ".md":
            return _page(address, self._render(address, text), title=text.partition("\n")[0].lstrip("# "))
        lexer = (find_lexer_class_for_filename(path.name) or TextLexer)(stripnl=False)
        return _page(address, highlight(text, lexer, HtmlFormatter(linespans="line", cssclass="source")))

    def _names_in(self, folder: str) -> list[str]:
        inside = [address.removeprefix(f"{folder}/") for address in self.files if address.startswith(f"{folder}/")]
        return sorted({rest.partition("/")[0] for rest in inside})

    def _render(self, address: str, text: str) -> str:
        tokens = self._markdown.parse(LAB.sub(lambda line: self._place_lab(line[1]), text))
        _name_headings(tokens)
        for token in tokens:
            self._resolve_links(address, token.children or [])
        html: str = self._markdown.renderer.render(tokens, self._markdown.options, {})
        return re.sub("<table>.*?</table>", lambda table: _fitted(table[0]), html, flags=re.DOTALL)

    def _resolve_links(self, page: str, tokens: Sequence[Token]) -> None:
        for number, token in enumerate(tokens):
            attribute = {"link_open": "href", "image": "src"}.get(token.type)
            if attribute is None:
                continue
            url = urlsplit(str(token.attrs[attribute]))
            if url.scheme or not url.path:
                continue
            target = posixpath.normpath(posixpath.join(posixpath.dirname(page), url.path))
            if target not in self.files and not self._names_in(target):
                token.attrs = {"title": f"{target[1:]} is in Ostraka's repository, and in its source package"}
                continue
            anchor = url.fragment
            if target.endswith(".py") and tokens[number + 1].type == "code_inline":
                anchor = _anchor_of_definition(self.files[target], tokens[number + 1].content)
            token.attrs[attribute] = f"{target}#{anchor}" if anchor else target


def _fitted(table: str) -> str:
    """The HTML of a table in which long names may break after an underscore or a dot. If need be, it scrolls."""

    def breakable(name: re.Match[str]) -> str:
        return name[0] if name[0].startswith("<") else re.sub("([_./])", r"\1<wbr>", name[0])

    return f'<div class="scroll">{LONG_NAME_OR_TAG.sub(breakable, table)}</div>'


def _name_headings(tokens: Sequence[Token]) -> None:
    """Give the headings the anchors that they have at a git host."""
    seen: Counter[str] = Counter()
    for number, token in enumerate(tokens):
        if token.type == "heading_open":
            words = "".join(part.content for part in tokens[number + 1].children or [])
            anchor = re.sub(r"[^\w -]", "", words.lower()).replace(" ", "-")
            token.attrs["id"] = f"{anchor}-{seen[anchor]}" if seen[anchor] else anchor
            seen[anchor] += 1


def _anchor_of_definition(file: Path, name: str) -> str:
    """The anchor of the line that defines a name such as `campaign` or `Group.propose`; "" if none does."""
    source = file.read_text(encoding="utf-8")
    position = 0
    for part in map(re.escape, name.split(".")):
        definition = re.compile(rf"^ *(async def|def|class) {part}\b|^{part}(:| =)", re.MULTILINE)
        if match := definition.search(source, position):
            position = match.end()
    line = source.count("\n", 0, position) + 1
    return f"line-{line}" if position else ""


def _colored(code: str, language: str, attributes: str) -> str:
    """The HTML of a block of code. "" leaves it plain."""
    try:
        return str(highlight(code, get_lexer_by_name(language), HtmlFormatter(nowrap=True)))
    except ClassNotFound:
        return ""


def _page(address: str, body: str, title: str = "") -> tuple[bytes, str]:
    """A whole page. Without a title, its path is its heading."""
    entries = {lesson: f"<b>{number}</b> {name}" for number, (lesson, name) in enumerate(LESSONS.items(), 1)}
    entries[CONTENTS] = "Manual"
    links = [
        f'<a href="{target}" aria-current="{"page" if target == address else "false"}">{text}</a>'
        for target, text in entries.items()
    ]
    folder = files("ostraka.labs.course")
    page, style, script = (folder.joinpath(name).read_text("utf-8") for name in ("page.html", "style.css", "page.js"))
    html = Template(page).substitute(
        TITLE=escape(title or address[1:]),
        STYLE=base_style() + style,
        LINKS="".join(links),
        BODY=body if title else f'<h1 class="path">{escape(address[1:])}</h1>{body}',
        SCRIPT=script,
    )
    return html.encode(), "text/html"
