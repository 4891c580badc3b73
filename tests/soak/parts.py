"""`make soak` and `make release-check`: runs their parts, goes on after a failure, and ends with a table."""

import argparse
import os
import subprocess
import sys
import time
import tomllib
from datetime import timedelta
from pathlib import Path

PARTS = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
RELEASE_CHECK = tomllib.loads(Path(__file__).with_name("release_check.toml").read_text())
LOGS = Path("build/soak")
TAIL_LINES = 30  # Of the log of a failed part.


def run_part(script, log):
    """Run a script with its output in this file. Returns its result for the table."""
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "PYTHONUNBUFFERED": "1", "PYTHONDONTWRITEBYTECODE": ""}
    command = ["bash", "-exc", script]
    with log.open("wb") as output, subprocess.Popen(command, env=environment, stdout=output, stderr=output) as part:
        try:
            code = part.wait()
        except KeyboardInterrupt:
            part.wait()  # Ctrl-C has reached the part, too, which now stops its servers.
            return "interrupted"
    if code:
        print(*log.read_text(errors="replace").splitlines()[-TAIL_LINES:], sep="\n")
    return f"FAILED ({code})" if code else "passed"


def main(arguments, parts=PARTS, logs=LOGS):
    """Returns the exit code: 0 if all chosen parts have passed."""
    parser = argparse.ArgumentParser(prog="python -m tests.soak.parts", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="PART", help=f"by default all: {', '.join(parts)}")
    parser.add_argument("--release-check", action="store_true", help=f"other parts: {', '.join(RELEASE_CHECK)}")
    options = parser.parse_args(arguments)
    if options.release_check:
        parts = RELEASE_CHECK
    names = options.names or parts
    if unknown := [name for name in names if name not in parts]:
        parser.error(f"there is no part {unknown[0]}: choose from {', '.join(parts)}")
    logs.mkdir(parents=True, exist_ok=True)
    rows = dict.fromkeys(names, ("not run", "", ""))
    for number, name in enumerate(rows, 1):
        log, began = logs / f"{name}.log", time.monotonic()
        print(f"[{number}/{len(rows)}] {name}: see {log}", flush=True)
        result = run_part(parts[name], log)
        rows[name] = result, str(timedelta(seconds=round(time.monotonic() - began))), log
        if result == "interrupted":
            break
    print()
    for name, (result, took, log) in [("part", ("result", "time", "log")), *rows.items()]:
        print(f"{name:20} {result:13} {took:>8}  {log}".rstrip())
    return int(any(result != "passed" for result, _, _ in rows.values()))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
