"""The entry point of the `ostraka` command: imports and runs the function of the given subcommand."""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from io import TextIOWrapper

from ostraka.cli.command_table import TOP_LEVEL, Group, similar_names
from ostraka.cli.directories import closing_directories
from ostraka.cli.streams import OutputFailed, discard_output, guard_streams
from ostraka.system.pipes import is_closed_output

INTERRUPTED = 130  # The exit code after Ctrl-C, as in shells.
OUTPUT_FAILED = 3  # The exit code of an unknown outcome: the command may have made its change.
USAGE = TOP_LEVEL.usage("ostraka")


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line. Returns the exit code."""
    if arguments is None:
        guard_streams()
    if isinstance(sys.stdout, TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # Not every terminal has all characters.
    if isinstance(sys.stdin, TextIOWrapper):
        sys.stdin.reconfigure(encoding="utf-8", errors="surrogateescape")
    try:
        try:
            if arguments is None:
                return _run("ostraka", TOP_LEVEL, sys.argv[1:], _import_for_good)
            return _run("ostraka", TOP_LEVEL, list(arguments), _import)
        finally:
            if sys.stdout is not None:
                sys.stdout.flush()
    except KeyboardInterrupt:
        return INTERRUPTED
    except OutputFailed as error:
        discard_output()
        advice = "send it elsewhere, but first check the command's changes, which stay"
        print(f"ostraka: the output can't be written: {error}; {advice}", file=sys.stderr)
        return OUTPUT_FAILED
    except OSError as error:
        if not is_closed_output(error):
            raise
        discard_output()  # The reader has closed the pipe.
        return 1


def _run(path: str, group: Group, words: list[str], load: Callable[[str], Callable[..., int]]) -> int:
    """Run the command of this group that the first word names. `path`: the words before it."""
    if not words or words[0] in ("-h", "--help", "help"):
        print(group.usage(path), end="")
        return 0 if words else 2
    name, *arguments = words
    if group is TOP_LEVEL and name in ("--version", "version"):
        import ostraka

        print(f"ostraka {ostraka.__version__}{', compiled' if ostraka.is_compiled() else ''}")
        return 0
    if group is TOP_LEVEL and os.path.basename(name) == "etcd":  # As in `docker run IMAGE /usr/local/bin/etcd`.
        name = "serve"
    command = group.commands.get(name)
    if command is None:
        print(f"{path}: there is no command {name!r}; {_advice(path, group, name)}", file=sys.stderr)
        return 2
    if isinstance(command, Group):
        return _run(f"{path} {name}", command, arguments, load)
    function = load(command.function)
    with closing_directories():
        return load(group.runner)(f"{path} {name}", function, arguments) if group.runner else function(arguments)


def _advice(path: str, group: Group, wrong: str) -> str:
    """The next step after an unknown command: commands with a similar name, and subcommands with this one."""
    owners = [name for name, child in group.commands.items() if isinstance(child, Group) and wrong in child.commands]
    names = similar_names(wrong, group.commands) + [f"{name} {wrong}" for name in owners]
    if not names:
        return f"see {path} --help"
    return f"did you mean {' or '.join([f'`{path} {name}`' for name in names])}?"


def _import(function: str) -> Callable[..., int]:
    """Import a function only when it is needed, so that each command starts quickly."""
    module, name = function.rsplit(".", 1)
    imported: Callable[..., int] = getattr(import_module(f"ostraka.cli.{module}"), name)
    return imported


def _import_for_good(function: str) -> Callable[..., int]:
    """`_import` in a process that only runs this command. The garbage collector need never search its modules."""
    gc.disable()
    try:
        return _import(function)
    finally:
        gc.freeze()
        gc.enable()


if __name__ == "__main__":
    sys.exit(main())
