"""Runs the commands in the code blocks of the pages for operators, and knows those that are left."""

import os
import re
import shlex
import subprocess
from pathlib import Path

from ostraka.cli.__main__ import main
from ostraka.harness.cluster import SERVE
from tests.backup.etcd_tools import TOOLS
from tests.process.recorder import until
from tests.process.security.secured import url_of
from tests.timeouts import WHILE_STARTING

PAGES = Path(__file__).parents[2] / "docs/operate"
REFERENCE = PAGES.with_name("reference")
# The guides, and the pages of the reference that have commands for operators. Tests name a page by its stem.
OPERATING_PAGES = {page.stem: page for page in sorted(PAGES.glob("*.md"))} | {
    name: REFERENCE / f"{name}.md"
    for name in (
        "audit-log",
        "authentication",
        "backups",
        "data-nodes",
        "helm-chart",
        "membership",
        "mirrors",
        "performance",
        "platforms",
        "restores",
        "signing",
        "sites",
        "snapshots",
    )
}
OFFLINE = ("init", "backup list", "backup verify", "snapshot status", "snapshot restore", "recover")


def commands_of(page):
    """The lines of a page's shell blocks, without the word `ostraka`. A comment `or:` has another command."""
    blocks = re.findall(r"^```(\w*)\n((?:.*\n)*?)```|^\n((?: {4,}\S.*\n)+)", page.read_text(), re.MULTILINE)
    text = "".join(indented or fenced * (kind in ("sh", "")) for kind, fenced, indented in blocks)
    lines = [line.partition("#")[0] for line in text.replace("\\\n", "").replace("# or:", "\n").splitlines()]
    return [" ".join(line.split()).removeprefix("ostraka ") for line in lines if line.strip()]


class Manual:
    """A command is chosen by a pattern for `PAGE: COMMAND`. Pairs of an old and a new text replace parts of it."""

    def __init__(self, nodes, capsys):
        self.nodes, self.capsys = nodes, capsys
        self.directory = "cluster"  # The folders of the cluster that gets the commands.
        self.commands = [f"{name}: {each}" for name, page in OPERATING_PAGES.items() for each in commands_of(page)]
        self.left = set(self.commands)

    def texts(self, pattern):
        """All commands that match, which the caller must run."""
        found = [each for each in self.commands if re.match(pattern, each)]
        self.left -= {*found}
        return [each.partition(": ")[2] for each in found]

    def text(self, pattern, *replaced):
        command = next(each for each in self.commands if re.match(pattern, each))
        self.left.discard(command)
        text = re.sub(r" --endpoints \S+", "", command.partition(": ")[2]).replace("/mnt/", "")
        for old, new in replaced:
            assert old in text, command
            text = text.replace(old, new)
        return text

    def words(self, text):
        login = [f"--config={self.directory}/admin/client.yaml", f"--timeout={WHILE_STARTING}"]
        return shlex.split(text) + ([] if text.startswith(OFFLINE) else login)

    def run(self, pattern, *replaced, also="", code=0):
        return self.do(f"{self.text(pattern, *replaced)} {also}", code)

    def do(self, text, code=0):
        """Run `ostraka` as the administrator, and return its output. `code`: None accepts any."""
        self.capsys.readouterr()
        found = main(self.words(text))
        output = "".join(self.capsys.readouterr())
        assert code in (found, None), f"{text}: {output}"
        return output

    def serve(self, folder, pattern, *replaced, also=""):
        """Start the node in a folder, with the flags of a command."""
        self.nodes.launch(folder, *shlex.split(f"{self.text(pattern, *replaced)} {also}")[1:])

    def tool(self, pattern, *replaced, also=""):
        """Run one of etcd's tools as the administrator."""
        admin = f"{self.directory}/admin"
        files = f"CACERT={admin}/ca.crt", f"CERT={admin}/client.crt", f"KEY={admin}/client.key"
        login = " ".join(f"ETCDCTL_{each}" for each in (*files, f"ENDPOINTS={url_of(f'{self.directory}/n1')}"))
        return shell(f"{login} {self.text(pattern, *replaced)} {also}")

    def follow(self, pattern, *replaced):
        """Start a copier, and wait until the mirror follows. Returns its process."""
        text = self.text(pattern, *replaced)
        self.nodes.spawn(text, *SERVE[:-1], *self.words(text))
        status = "mirror status" + (" --keyspace orders" if "--keyspace" in text else "")
        until(lambda: "following" in self.do(status, None), text)
        return self.nodes.processes[text]


def shell(*lines):
    """Run commands with etcd's tools in their path, and return their output."""
    variables = os.environ | {"PATH": f"{TOOLS}:{os.environ['PATH']}", "ETCDCTL_COMMAND_TIMEOUT": f"{WHILE_STARTING}s"}
    variables["ETCDCTL_DIAL_TIMEOUT"] = variables["ETCDCTL_COMMAND_TIMEOUT"]
    command = "bash", "-ec", "\n".join(lines)
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{lines}: {done.stderr}"
    return done.stdout
