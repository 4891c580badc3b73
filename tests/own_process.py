"""A process of its own for a test that counts threads or open files. Earlier tests may leave some, or end them late."""

import functools
import pickle
import subprocess
import sys
from importlib import import_module
from pathlib import Path


def in_own_process(test):
    """Run the test in a new interpreter. Its fixtures must be plain values, such as paths and endpoints."""

    @functools.wraps(test)
    def start(**fixtures):
        call = pickle.dumps((test.__module__, test.__name__, fixtures))
        command = [sys.executable, "-W", "error", "-m", __name__]
        done = subprocess.run(command, cwd=Path(__file__).parents[1], input=call, stderr=subprocess.PIPE, check=False)
        assert done.returncode == 0 and b"Exception" not in done.stderr, done.stderr.decode()  # Also of finalizers.

    return start


if __name__ == "__main__":
    module, name, fixtures = pickle.load(sys.stdin.buffer)
    getattr(import_module(module), name).__wrapped__(**fixtures)
