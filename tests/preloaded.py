"""Fast starts of servers in tests: each is a fork of a process that has loaded the server's code.

Loading the code takes nine tenths of the CPU time of a start. `PreloadedProcess` is a `subprocess.Popen` that asks the
*template*, a process that runs this module, for a fork. The fork gets its own arguments, environment, files and
session, and runs the module or script that the command names. It becomes a child of the process that wants it.

All clusters that tests start use it on Linux. Tests of the command line, such as those of `ostraka demo`, start Python
as users do. So their members also have different hash seeds, which forks share.
"""

from __future__ import annotations

import atexit
import ctypes
import gc
import json
import os
import runpy
import socket
import subprocess
import sys
import threading
from importlib import import_module
from typing import ClassVar

MODULES = (
    "ostraka.cli.serve.command",
    "ostraka.server.process.main",
    "ostraka.server.connections.http",
    "ostraka.dashboard.application",
    "uvloop",
    # A server loads these only if it needs them.
    "ostraka.buckets.engine",
    "ostraka.consensus.multipaxos",
    "ostraka.consensus.pbft",
    "ostraka.consensus.raft",
    "ostraka.server.auth.signed_calls",
    "ostraka.server.joining.discovery",
    "ostraka.transport.certificates.certificate_flaws",
    "ostraka.transport.certificates.pem",
    "encodings.idna",
    "yaml",
)
CLIENT_MODULES = (
    "ostraka.cli.commands.admin.snapshot",
    "ostraka.server.joining.restore",
    "ostraka.cli.commands.admin.member",
    "ostraka.cli.commands.data.kv",
)
"""A second template also loads these, and runs all commands but `serve`: a server must work without them."""
PREFIX = (sys.executable, "-P")  # The template runs only commands that begin like this.
FIXED = ("PYTHON", "LD_")  # Variables with these prefixes have an effect only when Python starts.
MAX_REQUEST_BYTES = 1 << 17
PR_SET_CHILD_SUBREAPER = 36  # See prctl(2).


class Template:
    """The connection to a template."""

    def __init__(self, modules) -> None:
        self.variables = fixed_variables(os.environ)
        self.owner = os.getpid()
        self.lock = threading.Lock()
        self.become_parent = ctypes.CDLL(None).prctl
        self.control, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            self.process = subprocess.Popen(
                [sys.executable, "-P", __file__, str(theirs.fileno()), *modules],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                env={**os.environ, "PYTHONDONTWRITEBYTECODE": ""},  # The next template loads compiled modules.
                pass_fds=[theirs.fileno()],
                start_new_session=True,
            )
        atexit.register(self.close)

    def close(self) -> None:
        self.control.close()
        self.process.wait()

    def fork(self, arguments, environment, files) -> int:
        """Start a process with these three files. Returns its id."""
        request = json.dumps([arguments, environment, os.getcwd()]).encode()
        with self.lock:
            # The process that forks the new one ends at once. Its child then belongs to the nearest "subreaper".
            self.become_parent(PR_SET_CHILD_SUBREAPER, 1)
            try:
                socket.send_fds(self.control, [request], files)
                return int(self.control.recv(20))
            finally:
                self.become_parent(PR_SET_CHILD_SUBREAPER, 0)


def fixed_variables(environment):
    return {name: value for name, value in environment.items() if name.startswith(FIXED)}


class PreloadedProcess(subprocess.Popen):
    """A process in its own session. It is a fork of the template if that can run the command.

    The three standard files must be given: the process doesn't inherit them.
    """

    templates: ClassVar[dict[tuple[str, ...], Template]] = {}

    def _execute_child(self, args, *rest):
        environment = dict(rest[5] or os.environ)
        modules = MODULES if "serve" in args else MODULES + CLIENT_MODULES
        template = self.templates.get(modules)
        if tuple(args[: len(PREFIX)]) != PREFIX:
            return super()._execute_child(args, *rest)
        if template is None or template.owner != os.getpid():
            template = self.templates[modules] = Template(modules)
        if fixed_variables(environment) != template.variables:
            return super()._execute_child(args, *rest)
        stdin, _, _, stdout, _, stderr = files = rest[9:15]
        self.pid = template.fork(args, environment, [stdin, stdout, stderr])
        self._child_created = True
        self._close_pipe_fds(*files)


def pytest_configure():
    """Let all clusters use forks. For tests outside of this repository, give pytest `-p tests.preloaded`."""
    if sys.platform == "linux":
        import_module("ostraka.harness.cluster").Popen = PreloadedProcess


def run(command, timeout=60, **options):
    """Like `subprocess.run` with the output as text, for commands that begin with `PREFIX`."""
    given = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with PreloadedProcess(command, **given, **options) as process:
        output, errors = process.communicate(timeout=timeout)
    return subprocess.CompletedProcess(command, process.returncode, output, errors)


def run_template(control: socket.socket, modules) -> None:
    """Fork this process for each request, until the connection is closed. A fork returns when its program ends."""
    has_succeeded = threading.Event()
    atexit.register(end_quickly, has_succeeded)  # The first handler runs last.
    runpy.run_path(os.path.join(os.path.dirname(__file__), "strict_renames.py"))["make_renames_strict"]()
    gc.disable()
    for module in modules:
        import_module(module)
    gc.freeze()
    gc.enable()
    while True:
        request, files, _, _ = socket.recv_fds(control, MAX_REQUEST_BYTES, 3)
        if not request:
            return
        reader, writer = os.pipe()
        if (parent := os.fork()) == 0:
            if child := os.fork():
                os.write(writer, str(child).encode())
                os._exit(0)
            control.close()
            os.close(reader)
            os.close(writer)
            try:
                run_program(request, files)
            except SystemExit as end:
                if end.code != 0:
                    raise
                has_succeeded.set()
            return
        os.waitpid(parent, 0)
        control.send(os.read(reader, 20))
        for each in (reader, writer, *files):
            os.close(each)


def end_quickly(has_succeeded: threading.Event) -> None:
    """After a success, end without freeing each object. That would copy all the memory that the forks share."""
    if has_succeeded.is_set():
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(0)


def run_program(request: bytes, files) -> None:
    """Run the module or script of a command as `python -P` does."""
    arguments, environment, directory = json.loads(request)
    os.setsid()
    for own, given in enumerate(files):
        os.dup2(given, own)
        os.close(given)
    sys.stdin, sys.stdout = open(0, closefd=False), open(1, "w", closefd=False)  # noqa: SIM115
    sys.stderr = open(2, "w", buffering=1, errors="backslashreplace", closefd=False)  # noqa: SIM115
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    sys.orig_argv = arguments
    is_module = arguments[2] == "-m"
    sys.argv = arguments[3 if is_module else 2 :]
    if is_module:
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    else:
        runpy.run_path(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    run_template(socket.socket(fileno=int(sys.argv[1])), sys.argv[2:])
