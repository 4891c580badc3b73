"""Links and names in the documentation refer to existing things."""

from __future__ import annotations

import re
import tomllib
from functools import cache
from ipaddress import ip_address, ip_network
from itertools import pairwise
from pathlib import Path

import pytest

from ostraka import __version__, errors
from tests.mutants.catalogue import CATALOGUES
from tests.releases import RELEASES

ROOT = Path(__file__).parent.parent
PAGES = sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")])
RELEASE_PAGES = (ROOT / "docs/operate/upgrades.md", ROOT / "docs/reference/stored-data.md")
GUIDES = [
    ROOT / "README.md",
    *(
        page
        for page in PAGES
        if page.parent.name in ("start", "use", "operate", "reference") and page not in RELEASE_PAGES
    ),
]
RELEASE_NAMES = [*RELEASES, *re.findall(r"^## ([\d.]+)$", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)]
RELEASE = re.compile(
    "|".join([*map(re.escape, RELEASE_NAMES), r"command version \d+", "(?:earlier|older|former|previous) release"]),
    re.IGNORECASE,
)
GOAL = re.compile(r"\b(?:goals?|(?:our|the) aim|our target|(?:miss|meet|met)\w* (?:its|the) target)\b", re.IGNORECASE)
TEST = re.compile(r"`(tests/[\w/]+\.py)::(\w+)`")
NAMED = re.compile(r"\[`([\w.]+)`\]\((\S+\.py)\)")
SECTION_LINK = re.compile(r"\]\(([\w./-]+\.md)?#([^)]+)\)")
NAMED_PAGE = re.compile(r"\b(docs/[\w/-]+\.md)(?:#([\w-]+))?")
LINK = re.compile(r"\[[^\]]+\]\(([^)#\s]+)(?:#[^)]*)?\)")
TABLE_ROW = re.compile(r"^\|.*", re.MULTILINE)
ADDRESS = re.compile(r"(?<![\w.])\d{1,3}(?:\.\d{1,3}){3}(?!\.?\d)|(?<=\[)[\da-f]*:[\da-f]*:[\da-f:]*(?=\])")
ALLOWED_NETWORKS = [
    *map(ip_network, ("192.0.2.0/24", "198.51.100.0/24", "203.0.113.0/24", "2001:db8::/32")),  # RFC 5737 and 3849.
    *map(ip_network, ("127.0.0.0/8", "::1", "0.0.0.0", "::")),  # The reader's own machine.
]
DECIMAL = re.compile(r"\d+\.\d+")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_linked_files_exist(page: Path) -> None:
    broken = [
        target
        for target in LINK.findall(page.read_text())
        if not target.startswith(("http://", "https://")) and not (page.parent / target).exists()
    ]
    assert not broken, f"{page.relative_to(ROOT)} links to what isn't there: {broken}"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_named_tests_exist(page: Path) -> None:
    missing = [
        f"{path}::{name}"
        for path, name in TEST.findall(page.read_text())
        if not (ROOT / path).exists() or f"def {name}(" not in (ROOT / path).read_text()
    ]
    assert not missing, f"{page.relative_to(ROOT)} names tests that are not there: {missing}"


def anchor_of(heading: str) -> str:
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


@cache
def anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.*)", page.read_text(), re.MULTILINE)
    return {anchor_of(heading) for heading in headings}


def exists(page: Path, anchor: str) -> bool:
    return page.exists() and (not anchor or anchor in anchors(page))


def test_linked_sections_exist() -> None:
    links = [(page, *link) for page in PAGES for link in SECTION_LINK.findall(page.read_text())]
    assert len(links) > 100
    assert not [
        f"{page.name}: {target}#{anchor}"
        for page, target, anchor in links
        if not exists(page.parent / (target or page.name), anchor)
    ]


def test_pages_that_errors_and_alerts_name_exist() -> None:
    files = [*ROOT.glob("src/**/*.py"), *ROOT.glob("src/**/*.proto"), *filter(Path.is_file, ROOT.glob("deploy/**/*"))]
    named = {each for file in files for each in NAMED_PAGE.findall(file.read_text())}
    assert len(named) > 10
    assert not [(page, anchor) for page, anchor in named if not exists(ROOT / page, anchor)]


@pytest.mark.parametrize("page", GUIDES, ids=lambda page: str(page.relative_to(ROOT)))
def test_a_guide_names_no_release_and_no_goal(page: Path) -> None:
    found = releases_and_goals(page.read_text())
    assert not found, "upgrade steps belong in CHANGELOG.md, and notes on old data in docs/reference/stored-data.md"


def releases_and_goals(text: str) -> list[str]:
    prose = " ".join(re.sub(r"\]\(.*?\)", "", text).split())
    return RELEASE.findall(prose) + GOAL.findall(prose)


def test_releases_and_goals_are_found() -> None:
    for text in ("since 0.6.0.", "[command version](a.md)\n13", "Older releases", "in 77ad1288", "misses its target"):
        assert releases_and_goals(text), text
    assert not releases_and_goals("etcd 3.7.4 at 0.0.0.0 or 127.0.0.1 releases the target of a move in 0.5 s")


def test_examples_use_only_addresses_that_are_reserved_for_documentation() -> None:
    """A reader who copies an example must not reach somebody's machine."""
    files = [*PAGES, *ROOT.glob("examples/**/*.py"), *filter(Path.is_file, ROOT.glob("deploy/**/*"))]
    assert not [(file.name, address) for file in files for address in foreign_addresses(file.read_text())]


def foreign_addresses(text: str) -> list[str]:
    return [each for each in ADDRESS.findall(text) if not any(ip_address(each) in net for net in ALLOWED_NETWORKS)]


def test_foreign_addresses_are_found() -> None:
    assert foreign_addresses('at 10.0.0.7. {"a":"8.8.8.8:53"} http://[fd00::1]:2379') == [
        "10.0.0.7",
        "8.8.8.8",
        "fd00::1",
    ]
    assert not foreign_addresses("192.0.2.7, 127.0.0.2:2379, 0.0.0.0, [::1]:2379, etcd 3.7.4, OID 1.3.6.1.5")


def test_names_of_tests_are_found() -> None:
    assert TEST.findall("`tests/a/test_b.py::test_c`, so") == [("tests/a/test_b.py", "test_c")]


def test_functions_named_in_the_architecture_and_the_lessons_exist() -> None:
    pages = [ROOT / "docs/internals/architecture.md", *ROOT.glob("docs/start/*.md")]
    pages.append(ROOT / "docs/reference/consensus-library.md")
    named = [(page, *each) for page in pages for each in NAMED.findall(page.read_text())]
    assert len(named) > 10
    missing = []
    for page, name, target in named:
        *owner, last = name.split(".")
        text = (page.parent / target).read_text()
        if not all(re.search(rf"^ *(?:def|class) {each}\b", text, re.MULTILINE) for each in (*owner, last)):
            missing.append(f"{target}: {name}")
    assert not missing


def test_the_map_has_each_folder_with_about_its_size() -> None:
    rows = re.findall(
        r"^\| \[(\w+)\]\S+ \| ([\d.]+) \|", section(ROOT / "docs/internals/architecture.md", "a-map"), re.M
    )
    folders = {file.parent.name for file in ROOT.glob("src/ostraka/*/__init__.py")} - {"style_sheet"}
    assert {name for name, _ in rows} == folders
    for name, thousands in rows:
        lines = sum(file.read_text().count("\n") for file in (ROOT / "src/ostraka" / name).rglob("*.py"))
        assert 0.6 < lines / 1000 / float(thousands) < 1.6, f"{name} has {lines} lines"


def test_the_tree_of_errors_has_each_error() -> None:
    rows = re.findall(r"^[│├└─ ]+ (\w+(?:, \w+)*)", errors.__doc__, re.MULTILINE)
    in_tree = {name for row in rows for name in row.split(", ")}
    kinds = [kind for kind in vars(errors).values() if isinstance(kind, type) and issubclass(kind, errors.OstrakaError)]
    assert in_tree | {"OstrakaError"} == {kind.__name__ for kind in kinds}, (
        "update the docstring of src/ostraka/errors.py"
    )


def changelog() -> dict[str, list[str]]:
    """The headings in each entry of the changelog, by release. The newest is first."""
    entries = re.findall(r"(?ms)^## (?:Commit )?(.*?)\n(.*?)(?=^## |\Z)", (ROOT / "CHANGELOG.md").read_text())
    return {release: re.findall(r"(?m)^### (.*)\n\n[^#]", text) for release, text in entries}


def formats() -> dict[str, list[str]]:
    """The rows of the table of formats, by their first cell."""
    table = section(ROOT / "docs/reference/stored-data.md", "formats").partition("| format |")[2].partition("\n\n")[0]
    rows = [[cell.strip() for cell in row.split("|")[1:-1]] for row in f"| format |{table}".splitlines()]
    return {name: cells for name, *cells in rows}


def test_the_table_of_formats_has_each_release() -> None:
    releases = formats()["format"]
    assert releases[-1] == __version__ and len(releases) > 10
    assert len(releases) - len(RELEASES) in (0, 1)  # The newest is recorded after its release.
    assert all(len(cells) == len(releases) for cells in formats().values())


def test_each_entry_of_the_changelog_begins_with_its_upgrade_steps() -> None:
    releases, entries = formats()["format"], changelog()
    assert list(entries) == [release for release in reversed(releases) if release in entries]
    assert list(entries)[:2] == [releases[-1], releases[-2]]
    for earlier, release in pairwise(releases):
        if release in entries:
            steps = f"Upgrade steps from {earlier}" if "." in earlier else f"Upgrade steps from commit {earlier}"
            assert entries[release][:1] == [steps], f"begin {release} with the section {steps!r}"


def test_old_entries_of_the_changelog_have_only_upgrade_steps() -> None:
    releases, entries = formats()["format"], changelog()
    old = [release for release in releases[: releases.index("0.15.0")] if release in entries]
    assert old and all(len(entries[release]) == 1 for release in old)


def test_upgrade_steps_are_only_in_the_changelog() -> None:
    for page in RELEASE_PAGES:
        found = [each for each in anchors(page) if re.search(r"from-(\d|commit)", each)]
        assert not found, f"move {found} to CHANGELOG.md"


def test_every_page_is_in_the_menu_of_the_site() -> None:
    docs = ROOT / "docs"
    pages = {page.relative_to(docs).with_suffix("").as_posix() for page in docs.glob("*/**/*.md")}
    listed = (docs / "index.md").read_text().split()
    assert not [page for page in pages if page not in listed and not page.startswith("decisions/")]


def test_every_guide_is_in_the_index_of_the_manual() -> None:
    docs = ROOT / "docs"
    linked = {docs / target for target in LINK.findall((docs / "README.md").read_text())}
    assert set(GUIDES) - linked == {ROOT / "README.md", docs / "use/api.md"}  # Only the site has the Python API.


def test_every_decision_is_listed() -> None:
    index = (ROOT / "docs/decisions/README.md").read_text()
    missing = [page.name for page in (ROOT / "docs/decisions").glob("0*.md") if page.name not in index]
    assert not missing


def test_the_speed_in_the_readme_equals_that_in_the_manual() -> None:
    """Each row links to a section of the manual. The tables there have its numbers, before rounding to two digits."""
    speed = section(ROOT / "README.md", "speed")
    _, _, *rows = TABLE_ROW.findall(speed)
    assert rows
    for row in rows:
        [(page, anchor)] = SECTION_LINK.findall(row)
        tables = "".join(TABLE_ROW.findall(section(ROOT / page, anchor)))
        shown = set(DECIMAL.findall(row))
        assert shown and shown <= {f"{float(each):#.2g}" for each in DECIMAL.findall(tables)}, row


def test_the_commands_and_the_mutants_of_the_evidence_exist() -> None:
    page = (ROOT / "docs/start/evidence.md").read_text()
    parts = " ".join(re.findall(r'`make soak PARTS="?([\w -]+)', page)).split()
    assert parts and set(parts) <= tomllib.loads((ROOT / "tests/soak/parts.toml").read_text()).keys()
    files = re.findall(r"`pytest (\S+)`", page)
    assert files and all((ROOT / file).exists() for file in files)
    [claimed] = re.findall(r"over (\d+) mutants", page)
    assert sum(len(tomllib.loads(file.read_text())) for file in CATALOGUES) > int(claimed)


def section(page: Path, anchor: str) -> str:
    sections = re.split(r"(?m)^#+ ", page.read_text())
    [found] = [each for each in sections if anchor_of(each.partition("\n")[0]) == anchor]
    return found
