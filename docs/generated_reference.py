"""`make reference`: writes the lists of commands, settings and metrics in docs/reference, from the program itself.

The pages are committed, since most readers see the manual at a git host. Only the text between `BEGIN` and `END` is
replaced.
"""

from __future__ import annotations

import os
import re
import textwrap
from argparse import HelpFormatter
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, redirect_stdout, suppress
from http.client import HTTPConnection
from io import BytesIO, TextIOWrapper
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

from ostraka.cli.__main__ import main
from ostraka.cli.command_table import TOP_LEVEL, Group
from ostraka.cli.serve import flags
from ostraka.harness.cluster import SERVE, Cluster

REFERENCE = Path(__file__).with_name("reference")
BEGIN = "<!-- `make reference` writes this list from the source. -->"
END = "<!-- end of the list -->"
METRIC = re.compile(r"^# HELP (\w+) (.*)\n# TYPE \1 (\w+)$", re.MULTILINE)
OPTION = re.compile(r"^  -.*\n(?: {3,}.*\n)*", re.MULTILINE)  # In a help, with its description.
EMPTY_GROUP = re.compile(r"^[\w ,]+:\n(?:\n(?! )|\Z)", re.MULTILINE)
ARGUMENTS = re.compile(r"^positional arguments:\n(?: .*\n)+", re.MULTILINE)
BARE_ARGUMENT = re.compile(r"^  \S+\n(?!   )", re.MULTILINE)  # It has no description.
HELP_HINT = re.compile(r"^`ostraka \S+ <command> --help` shows the options of a command\.$", re.MULTILINE)
REPEATED_VALUE = re.compile(r"(-[\w-]+) (\S+)(?=, -[\w-]+ \2)")  # Before Python 3.13: "-o FORMAT, --output FORMAT".
PLAIN_COMMAND = "members"  # It has only the options that the commands for a running cluster share.
MIN_COMMON_USES = 3  # Commands. An option that so many describe alike is described only once.
COLUMNS = 92


def current_text(page: str) -> str:
    """The text of a page in docs/reference, with a newly generated list."""
    before, rest = (REFERENCE / f"{page}.md").read_text("utf-8").split(BEGIN)
    _, after = rest.split(END)
    return before + "\n\n".join([BEGIN, *LISTS[page](), END]) + after


def _commands() -> Iterator[str]:
    helps = {path: _help(*path) for path in _paths(TOP_LEVEL) if path != ("serve",)}
    for name, command in TOP_LEVEL.commands.items():
        if isinstance(command, Group):
            helps[name,] = _without_summaries(helps[name,], command)
    shared = _options(_help(PLAIN_COMMAND))
    common = _common_options(helps.values(), shared)
    yield _index()
    yield "## Shared options"
    yield "A command takes all of these if its usage has `[shared options]`."
    yield _verbatim(textwrap.dedent("".join(shared.values())))
    yield "## Options of several commands"
    yield "If a command's usage has an option without a description, this list or the one above describes it."
    yield _verbatim(textwrap.dedent("".join(common.values())))
    for path, text in helps.items():
        yield f"#{'#' * len(path)} ostraka {' '.join(path)}"
        yield _verbatim(_with_options_once(_without(shared | common, _with_short_usage(text, shared))))


def _index() -> str:
    """Links to the commands, below the headings of `ostraka --help`."""
    links: dict[str, list[str]] = {}
    heading = ""
    for name in TOP_LEVEL.commands:
        heading = TOP_LEVEL.headings.get(name, heading)
        target = "settings.md" if name == "serve" else f"#ostraka-{name}"
        links.setdefault(heading, []).append(f"[`{name}`]({target})")
    return "\n".join(f"- **{heading}:** {', '.join(commands)}" for heading, commands in links.items())


def _options(text: str) -> dict[str, str]:
    """The lines of each option in a help, by the option's first name."""
    return {option.split()[0].rstrip(","): option for option in OPTION.findall(text)}


def _common_options(helps: Iterable[str], shared: Mapping[str, str]) -> dict[str, str]:
    """The options that several commands describe in the same words. Each name gets its most frequent description."""
    options = [pair for text in helps for pair in _options(text).items()]
    counts = Counter(_one_line(option) for _, option in options)
    common: dict[str, str] = {}
    for name, option in sorted(options, key=lambda pair: (pair[0], -counts[_one_line(pair[1])])):
        if name not in shared and counts[_one_line(option)] >= MIN_COMMON_USES:
            common.setdefault(name, option)
    return common


def _help(*path: str) -> str:
    """A command's help, in the same words on each Python.

    Only later versions show in the usage that an option excludes a positional argument, so this is left out.
    """
    add_usage = HelpFormatter.add_usage

    def add_plain_usage(formatter: HelpFormatter, usage: Any, actions: Any, groups: Any, *rest: Any) -> None:
        of_options = [group for group in groups if all(action.option_strings for action in group._group_actions)]
        add_usage(formatter, usage, actions, of_options, *rest)

    with patch.object(HelpFormatter, "add_usage", add_plain_usage):
        return REPEATED_VALUE.sub(r"\1", _output(*path, "--help"))


def _with_short_usage(text: str, shared: Mapping[str, str]) -> str:
    """A help whose usage has `[shared options]` in place of their names, if the command takes all of them."""
    if not shared.keys() <= _options(text).keys():
        return text
    usage, _, rest = text.partition("\n\n")
    usage = _one_line(usage).replace("[-h]", "[shared options]")
    for name in shared:
        usage = re.sub(rf" \[{name}(?: \S+)?\]", "", usage)
    return f"{_wrapped(usage)}\n\n{rest}"


def _without(described: Mapping[str, str], text: str) -> str:
    """A help without the descriptions that the page has elsewhere, and without lines that only repeat its usage."""
    for name, option in _options(text).items():
        if _one_line(option) == _one_line(described.get(name, "")):
            text = text.replace(option, "")
    text = ARGUMENTS.sub(lambda group: BARE_ARGUMENT.sub("", group[0]), text)
    return EMPTY_GROUP.sub("", HELP_HINT.sub("", text))


def _with_options_once(text: str) -> str:
    """A help whose usage has `[options below]` in place of the optional ones that it describes further down."""
    usage, _, rest = text.partition("\n\n")
    names = "|".join(_options(rest))
    if not names:
        return text
    # Options that exclude each other stay, since only the usage shows that.
    described = re.compile(rf" \[(?:{names})(?: [^ |]+)?\](?= |$)")
    before, *others = described.split(_one_line(usage))
    if len(others) < 2:
        return text
    return f"{_wrapped(before + ' [options below]' + ''.join(others))}\n\n{rest}"


def _without_summaries(text: str, group: Group) -> str:
    """The help of a group with its own summary, and only the names of its commands, since their sections follow."""
    names = "|".join(group.commands)
    text = re.sub(rf"(?m)^(?:\w+:\n)?(?:  (?:{names})  .*\n)+\n?", "", text)
    usage, _, notes = text.partition("\n\n")
    usage = usage.replace("<command>", f"{{{','.join(group.commands)}}}")
    return f"{usage}\n\n{group.summary[0].upper()}{group.summary[1:]}.\n\n{notes}"


def _one_line(text: str) -> str:
    return " ".join(text.split())


def _wrapped(usage: str) -> str:
    """Break a usage into lines, but not within brackets."""
    lines = ["usage:"]
    for part in re.findall(r" \[.*?\]+(?= |$)| \S+", usage):
        if len(lines[-1] + part) > COLUMNS:
            lines.append(" " * len("usage:"))
        lines[-1] += part
    return "\n".join(lines)


def _paths(group: Group) -> Iterator[tuple[str, ...]]:
    """The words that call each command, and each group of commands."""
    for name, command in group.commands.items():
        yield (name,)
        if isinstance(command, Group):
            yield from ((name, *rest) for rest in _paths(command))


def _output(*words: str) -> str:
    """Run `ostraka` without the builder's variables, whose values the help would show."""
    variables = {"COLUMNS": str(COLUMNS), "PYTHON_COLORS": "0"}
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
            yield f"### `--{flag.name}`"
            yield _escaped(flag.help)
            if flag.kind.value != "string":
                default = f", default `{flag.default}`" if flag.default else ""
                yield f"Type `{flag.kind.value}`{default}."
            elif flag.default:
                yield f"Default: `{flag.default}`."

    yield "## Unsupported flags of etcd"
    yield "These prevent the start, unless they have etcd's default value."
    harms = [(f"`--{name}`", harm) for name, (_, harm) in flags.UNSUPPORTED.items()]
    yield _table(("flag", "if it were ignored"), harms)

    yield "## Ignored flags of etcd"
    yield "These cause a warning, unless they have etcd's default value, or ask for what a node does anyway."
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
        # The node may start its buckets, and their metrics, only after that reply. A write waits for them.
        _output("bucket", "add", "example", "key", "element", *options)
        with closing(HTTPConnection(endpoint)) as connection:
            connection.request("GET", "/metrics")
            return connection.getresponse().read().decode()


def _table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [headings, ["---"] * len(headings), *rows]
    return "\n".join(f"| {' | '.join(map(_escaped, cells))} |" for cells in lines)


def _verbatim(text: str) -> str:
    return f"```text\n{text.strip()}\n```"


def _escaped(text: str) -> str:
    """Plain text as one line of Markdown. Only backticks keep their meaning."""
    return re.sub(r"(`.*?`)|[*_<\[\]|\\]", lambda found: found[1] or f"\\{found[0]}", _one_line(text))


LISTS = {"commands": _commands, "settings": _settings, "metrics": _metrics}

if __name__ == "__main__":
    for listed in LISTS:
        (REFERENCE / f"{listed}.md").write_text(current_text(listed), "utf-8")
