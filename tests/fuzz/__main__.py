"""Coverage-guided fuzzing of the parsers: `python -m tests.fuzz [--seconds N] [TARGET …]`.

This requires atheris, which is in the development dependencies where it has wheels. An input that reaches new code is
added to the corpus. An input that breaks a target is printed, and kept in the corpus as `crash-…`, so that CI
fails until the bug is fixed.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
from pathlib import Path

CORPUS = Path(__file__).with_name("corpus")


def fuzz_target(name: str, seconds: int) -> int:
    """Fuzz one target, in a new process because libFuzzer ends its process. Returns the exit code."""
    corpus = CORPUS / name
    corpus.mkdir(parents=True, exist_ok=True)
    limits = [f"-max_total_time={seconds}", "-max_len=4000", "-timeout=10", "-rss_limit_mb=2000"]
    command = [
        sys.executable,
        "-m",
        "tests.fuzz",
        "--inside",
        name,
        str(corpus),
        *limits,
        f"-artifact_prefix={corpus}/",
    ]
    return subprocess.run(command, check=False).returncode


def run_libfuzzer(name: str, arguments: list[str]) -> None:
    """Run libFuzzer with one target. This function does not return."""
    import atheris

    with atheris.instrument_imports(include=["ostraka"]):
        from tests.fuzz.targets import TARGETS

    atheris.Setup([sys.argv[0], *arguments], TARGETS[name])
    atheris.Fuzz()


def main() -> int:
    if sys.argv[1:2] == ["--inside"]:
        run_libfuzzer(sys.argv[2], sys.argv[3:])
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=60, help="for each target")
    parser.add_argument("targets", nargs="*")
    options = parser.parse_args()
    from tests.fuzz.targets import TARGETS

    return max(fuzz_target(name, options.seconds) for name in options.targets or TARGETS)


if __name__ == "__main__":
    sys.exit(main())
