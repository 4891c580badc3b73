"""Stores the logs that are missing: those of a new script, and those of a new release.

python -m tests.releases.logs.make
"""

from tests.releases import COMMITS
from tests.releases.logs import StoredLog, load, save
from tests.releases.logs.scripts import SCRIPTS
from tests.releases.logs.writer import LogWriter, running


def add_log(name, commit, release):
    script, logs = SCRIPTS[name], load(name)
    setup = script.setup(release.version)
    writer = LogWriter(release, setup)
    script.write(writer)
    if same := [log for log in logs if (log.setup, log.steps) == (setup, writer.steps)]:
        same[0].releases.append(commit)
    else:
        logs.append(StoredLog([commit], setup, writer.steps))
    save(name, logs)


def store_missing_logs():
    for commit in COMMITS.read_text().split():
        with running(commit) as release:
            for name, script in SCRIPTS.items():
                if release.version >= script.since and not any(commit in log.releases for log in load(name)):
                    add_log(name, commit, release)
                    print(f"{name}: stored the log of {commit}")


if __name__ == "__main__":
    store_missing_logs()
