"""`ostraka completion`: completion of commands and options in bash, zsh and fish.

The scripts know no command: they ask this one, so they stay right after an upgrade. Options are taken from a command's
help, because each command builds its parser only when it runs, and `serve` has none.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
from collections.abc import Sequence
from typing import Final

from ostraka.cli.command_table import TOP_LEVEL, Command, Group

SCRIPTS: Final = {
    "bash": """\
_ostraka() {
    local IFS=$'\\n'
    COMPREPLY=($(ostraka completion --words "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null))
}
complete -o default -F _ostraka ostraka""",
    "zsh": """\
_ostraka() {
    compadd -- ${(f)"$(ostraka completion --words "${(@)words[2,CURRENT]}" 2>/dev/null)"} || _files
}
(( $+functions[compdef] )) || { autoload -U compinit && compinit }
compdef _ostraka ostraka""",
    "fish": """\
function __ostraka_complete
    set -l last (commandline -ct)
    ostraka completion --words (commandline -opc)[2..] "$last" 2>/dev/null; or __fish_complete_path "$last"
end
complete -c ostraka -f -a '(__ostraka_complete)'""",
}


def completion(arguments: Sequence[str]) -> int:
    """Run `ostraka completion SHELL`, or answer its script. Returns the exit code."""
    if len(arguments) > 1 and arguments[0] == "--words":
        matches = [
            candidate
            for candidate in _candidates(arguments[1:-1], arguments[-1])
            if candidate.startswith(arguments[-1])
        ]
        sys.stdout.writelines(f"{match}\n" for match in matches)
        return 0 if matches else 1
    parser = argparse.ArgumentParser(
        prog="ostraka completion",
        description='Print the script with which a shell completes commands and options. Add `eval "$(ostraka '
        'completion bash)"` to ~/.bashrc, the same with zsh to ~/.zshrc, or `ostraka completion fish | source` to '
        "~/.config/fish/config.fish.",
    )
    parser.add_argument("shell", choices=SCRIPTS)
    print(SCRIPTS[parser.parse_args(arguments).shell])
    return 0


def _candidates(before: Sequence[str], word: str) -> list[str]:
    """The words that may stand in the place of this incomplete one. Without any, the shell offers files."""
    command: Command | Group | None = TOP_LEVEL
    depth = 0
    while isinstance(command, Group):
        if depth == len(before):
            return ["--help"] if word.startswith("-") else list(command.commands)
        command, depth = command.commands.get(before[depth]), depth + 1
    if command is None or "--" in before:
        return []
    if word.startswith("-"):
        return [name for name in _options(before[:depth]) if name.startswith("--")]
    return _options(before[:depth]).get(before[-1], []) if before[-1].startswith("-") else []


def _options(path: Sequence[str]) -> dict[str, list[str]]:
    """The options of a command, each with its values if the help lists them."""
    command = [sys.executable, "-P", "-m", "ostraka", *path, "--help"]
    shown = subprocess.run(command, env=os.environ | {"PYTHON_COLORS": "0"}, capture_output=True, check=False).stdout
    options = {}
    for heading in re.findall(r"^  (-.*?)(?:  |$)", shown.decode(errors="replace"), re.MULTILINE):
        values = re.search(r" \{(.*?)\}", heading)
        for name in re.findall(r"(?:^|, )(-[\w-]+)", heading):
            options[name] = values[1].split(",") if values else []
    return options
