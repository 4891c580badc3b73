"""Runs the examples, kills them, and starts them again. Then it runs the programs of the guide.

`test_examples` starts this program. With an argument, it takes the examples and the guide from that checkout.

The programs are forks of this process, which has loaded Ostraka and started no member. So each of them starts quickly.
"""

from __future__ import annotations

import os
import re
import runpy
import signal
import sys
import tempfile
import traceback
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

import ostraka.embed.blocking  # noqa: F401
from tests.embed.addresses import free_addresses

ROOT = Path(sys.argv[1]) if sys.argv[1:] else Path(__file__).parents[2]
TIMEOUT = 200  # Seconds, after which all programs end.
PAGES = ("docs/use/embedding.md", "docs/reference/replicated-objects.md", "docs/use/changing-classes.md")
BLOCK = re.compile(r"```python\n(.*?)```", re.DOTALL)


class Program:
    """A running program, which is killed at the end."""

    def __init__(self, path: Path, *arguments: str) -> None:
        (child_input, self._input), (output, child_output) = os.pipe(), os.pipe()
        self.process = os.fork()
        if not self.process:
            signal.alarm(TIMEOUT)  # A child does not inherit it.
            os.dup2(child_input, 0)
            os.dup2(child_output, 1)
            os.closerange(3, 100)
            sys.argv[1:] = arguments
            try:
                runpy.run_path(str(path), run_name="__main__")
                sys.stdout.flush()
                os._exit(0)
            except BaseException:  # noqa: BLE001
                traceback.print_exc()
            finally:
                os._exit(1)
        os.close(child_input)
        os.close(child_output)
        self._output = os.fdopen(output)

    def __enter__(self) -> Program:
        return self

    def __exit__(self, *exception: object) -> None:
        self.kill()
        self._output.close()
        os.close(self._input)

    def kill(self) -> None:
        if self.process:
            os.kill(self.process, signal.SIGKILL)
            os.waitpid(self.process, 0)
            self.process = 0

    def wait(self) -> None:
        """Wait for the end of the program, which must be without an error."""
        assert os.waitpid(self.process, 0)[1] == 0
        self.process = 0

    def answer(self) -> str:
        return self._output.readline().strip()

    def ask(self, line: str) -> str:
        os.write(self._input, f"{line}\n".encode())
        return self.answer()


def talk(name: str, *conversations: list[tuple[str, str]]) -> None:
    """Start the example for each conversation, and kill it after that."""
    for conversation in conversations:
        with Program(ROOT / f"examples/{name}.py") as program:
            found = [(line, program.ask(line)) for line, _ in conversation]
            assert found == conversation, f"{name}: {found}"


def count_together(counter: Path, arguments: Sequence[str]) -> None:
    """Three members count. One of them is killed, and continues after its restart. `arguments`: after the name."""
    with ExitStack() as stack:
        programs = [stack.enter_context(Program(counter, name, *arguments)) for name in "abc"]
        counts = [int(program.answer().split()[-1]) for program in programs for _ in range(3)]
        programs[0].kill()
        counts += [int(program.answer().split()[-1]) for program in programs[1:] for _ in range(3)]
        again = stack.enter_context(Program(counter, "a", *arguments))
        counts.append(int(again.answer().split()[-1]))
        assert len(set(counts)) == len(counts), f"two calls got the same count: {counts}"
        assert counts[-1] > max(counts[:9]), f"counts were lost: {counts}"


def run_guide() -> None:
    """Run each program of the guide to embedding."""
    text = "".join((ROOT / page).read_text() for page in PAGES if (ROOT / page).exists())  # A release may lack one.
    for number, block in enumerate(BLOCK.findall(text)):
        for port, address in zip((7101, 7102), free_addresses(2), strict=True):
            block = block.replace(f"127.0.0.1:{port}", address)
        os.mkdir(str(number))
        path = Path(str(number)) / "program.py"
        path.write_text(f"import os\nos.chdir({str(path.parent.absolute())!r})\n{block}")
        with Program(path.absolute()) as program:
            program.wait()


def run_examples() -> None:
    talk("key_value_store", [("set k v", "None"), ("get k", "v")], [("pop k", "v"), ("get k", "None")])
    talk("replicated_list", [("one", "['one']")], [("two", "['one', 'two']")])
    acquired = [("acquire door ann", "1"), ("acquire door bob", "None")]
    talk("locks", acquired, [*acquired, ("release door ann", "True"), ("acquire door bob", "2")])
    peers = [f"{name}={address}" for name, address in zip("abc", free_addresses(3), strict=True)]
    count_together(ROOT / "examples/counter.py", peers)


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        if "--only-pages" not in sys.argv:
            run_examples()
        os.mkdir("guide")
        os.chdir("guide")
        run_guide()


if __name__ == "__main__":
    signal.alarm(TIMEOUT)
    main()
