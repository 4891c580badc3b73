"""Generates the lists of commands, settings and metrics in docs/reference, from the program itself.

A list replaces the line of its page that matches `PLACEHOLDER`.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, redirect_stdout, suppress
from http.client import HTTPConnection
from io import BytesIO, TextIOWrapper
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from ostraka.cli.__main__ import main
from ostraka.cli.command_table import TOP_LEVEL, Group
from ostraka.cli.serve import flags
from ostraka.harness.cluster import SERVE, Cluster

PLACEHOLDER = re.compile(r"^\*`make site` generates this list\..*$", re.MULTILINE)
METRIC = re.compile(r"^# HELP (\w+) (.*)\n# TYPE \1 (\w+)$", re.MULTILINE)
MIN_SHARING_COMMANDS = 20  # A group of options that so many commands have is shown only once.


def with_list(page: str, text: str) -> str:
    """The text of a page in docs/reference, with its generated list."""
    lists = {"commands": _commands, "settings": _settings, "metrics": _metrics}
    return PLACEHOLDER.sub(lambda _: "\n\n".join(lists[page]()), text)


def _commands() -> Iterator[str]:
    helps = {path: _output(*path, "--help").strip().split("\n\n") for path in _paths(TOP_LEVEL) if path != ("serve",)}
    counts = Counter(paragraph for paragraphs in helps.values() for paragraph in paragraphs)
    shared = [text for text, count in counts.items() if count >= MIN_SHARING_COMMANDS and not text.startswith("`")]
    yield _verbatim([TOP_LEVEL.usage("ostraka").strip()])
    yield "## Shared options"
    yield "The usage line of a command shows which of these it takes."
    yield _verbatim(shared)
    for path, paragraphs in helps.items():
        yield f"#{'#' * len(path)} ostraka {' '.join(path)}"
        yield _verbatim(each for each in paragraphs if each not in shared)


def _paths(group: Group) -> Iterator[tuple[str, ...]]:
    """The words that call each command, and each group of commands."""
    for name, command in group.commands.items():
        yield (name,)
        if isinstance(command, Group):
            yield from ((name, *rest) for rest in _paths(command))


def _output(*words: str) -> str:
    """Run `ostraka` without the builder's variables, whose values the help would show."""
    variables = {"COLUMNS": "92", "PYTHON_COLORS": "0"}
    output = TextIOWrapper(BytesIO(), encoding="utf-8")  # Some commands write bytes.
    with patch.dict(os.environ, variables, clear=True), redirect_stdout(output), suppress(SystemExit):
        main(words)
    output.seek(0)
    text = output.read()
    assert text, f"ostraka {' '.join(words)} has failed"
    return text


def _settings() -> Iterator[str]:
    for heading, section in flags.SECTIONS.items():
        yield f"## {heading}"
        for flag in section:
            default = f", default `{flag.default}`" if flag.default else ""
            yield f"### `--{flag.name}`"
            yield _escaped(flag.help)
            yield f"Type `{flag.kind.value}`{default}. Variable: `OSTRAKA_{flag.name.upper().replace('-', '_')}`."

    yield "## Unsupported flags of etcd"
    yield "These prevent the start, unless they have etcd's default value."
    missing = [(f"`--{name}`", feature) for name, (_, feature) in flags.UNSUPPORTED.items()]
    missing += [(f"`--feature-gates={name}=true`", feature) for name, feature in flags.UNSUPPORTED_GATES.items()]
    yield _table(("flag", "asks for"), missing)

    yield "## Ignored flags of etcd"
    yield "These only tune etcd. They cause a warning, unless they have etcd's default value."
    notes = {name: f" ({note})" for name, note in flags.IGNORED_NOTES.items()}
    yield ", ".join(f"`--{name}`{notes.get(name, '')}" for name in sorted(flags.IGNORED))


def _metrics() -> Iterator[str]:
    found = sorted(METRIC.findall(_scrape()))
    yield _table(("name", "type", "meaning"), [(f"`{name}`", kind, text) for name, text, kind in found])


def _scrape() -> str:
    """The page /metrics of a temporary member that has all metrics."""
    with (
        TemporaryDirectory() as directory,
        Cluster(Path(directory), 1, command=SERVE, consensus="raft", flags=("--metrics=extensive",)) as cluster,
    ):
        cluster.start()
        [endpoint] = cluster.endpoints
        options = f"--endpoints={endpoint}", "--timeout=60"
        _output("bucket", "create", "example", "--type=set", *options)
        with closing(HTTPConnection(endpoint)) as connection:
            connection.request("GET", "/metrics")
            return connection.getresponse().read().decode()


def _table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [headings, ["---"] * len(headings), *rows]
    return "\n".join(f"| {' | '.join(map(_escaped, cells))} |" for cells in lines)


def _verbatim(paragraphs: Iterable[str]) -> str:
    return "```text\n" + "\n\n".join(paragraphs) + "\n```"


def _escaped(text: str) -> str:
    """Plain text as one line of Markdown. Only backticks keep their meaning."""
    return re.sub(r"(`.*?`)|[*_<\[\]|\\]", lambda found: found[1] or f"\\{found[0]}", " ".join(text.split()))
