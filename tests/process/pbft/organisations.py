"""The people of docs/reference/signing.md, who run its commands in folders of their own."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import chdir
from pathlib import Path
from string import Template

from ostraka.harness.cluster import MemberProcess, choose_addresses
from tests.preloaded import run
from tests.timeouts import DURING_FAULTS

MANUAL = Path(__file__).parents[3] / "docs" / "reference" / "signing.md"
FOUNDING_SECTIONS = "Bootstrap a cluster", "Users", "Replace a member", "Consents"
OSTRAKA = (sys.executable, "-P", "-m", "ostraka.cli")


def commands_of(heading):
    """The blocks of commands in a section of the manual, each a list of lines."""
    section = MANUAL.read_text().partition(f"## {heading}\n")[2].partition("\n## ")[0].replace("\\\n", "")
    return [[line.strip() for line in block.splitlines()] for block in re.findall(r"(?:^    .*\n)+", section, re.M)]


class Person:
    """An organisation or a user. Others get nothing from its folder but copies of public files."""

    def __init__(self, folder, name):
        self.folder, self.variables = folder, {"NAME": name}
        self.member, self.flags = None, []
        folder.mkdir(exist_ok=True)

    def words(self, line):
        return shlex.split(Template(line).substitute(self.variables))

    def shell(self, line):
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        subprocess.run(["bash", "-ec", line], cwd=self.folder, env={**self.variables, "PATH": path}, check=True)

    def export(self, line):
        self.variables.update(each.split("=", 1) for each in self.words(line)[1:])

    def run(self, line):
        """Run an `ostraka` command with this person's variables."""
        with chdir(self.folder):
            words = [*OSTRAKA, *self.words(line)[1:], f"--timeout={DURING_FAULTS}"]
            return run(words, env={**os.environ, **self.variables})

    def output(self, line):
        done = self.run(line)
        assert done.returncode == 0, f"{line}: {done.stderr}"
        return done.stdout

    def send(self, name, others):
        for other in others:
            if other is not self:
                shutil.copy(self.folder / name, other.folder)

    def public_key(self):
        return (self.folder / f"{self.variables['NAME']}.pub").read_text().split()[1]

    def new_member(self, name):
        """Choose the addresses of the organisation's next member."""
        self.member = MemberProcess(name, choose_addresses(1)[0], self.folder)
        self.variables.update(NAME=name, PEER_URL=self.member.peer_url, CLIENT_URL=self.member.client_url)

    def start(self):
        with chdir(self.folder):
            self.member.launch([*OSTRAKA, *self.flags])
