"""An operator who follows the manual word for word, with `ostraka init`, TLS and its host names, in virtual time.

`make soak` repeats each procedure after new writes, and also runs it with the settings of each recipe in `recipes.py`.
"""

import json
import re
import shlex
import ssl
import time
from contextlib import chdir, contextmanager
from pathlib import Path
from unittest.mock import patch

from ostraka.admin import Catalog
from ostraka.cli.init.folders import JOIN_DAYS
from ostraka.cli.init.settings_file import SettingsFile
from ostraka.client import Client
from ostraka.client.diagnosis import fetch
from ostraka.transport.urls import endpoint
from tests.advice.data import check_data, store_data, write_data
from tests.advice.recipes import folder
from tests.deploy.manual import OFFLINE, OPERATING_PAGES
from tests.seeds import IS_SOAK
from tests.virtual.cluster import Node, until, virtual_cluster
from tests.virtual.system import machines

DAY = 86_400
NUMBERS = {f"db{number}.example.com": number for number in range(1, 10)}


@contextmanager
def operating(directory, recipe=None):
    epoch = (int(time.time()) // DAY - 1) * DAY * 10**9  # Yesterday: OpenSSL checks certificates by the real clock.
    with chdir(directory), patch.object(machines, "EPOCH", epoch), virtual_cluster(directory) as cluster:
        for host, number in NUMBERS.items():
            cluster.platform.world.network.names[host] = [cluster.platform.place(number)[0]]
        yield Operator(cluster, recipe or folder())


class Operator:
    def __init__(self, cluster, recipe):
        self.cluster = cluster
        self.recipe = recipe
        self.suffix = ""  # The end of the newest values.
        self.directory = "cluster"  # The folders of the cluster that gets the commands.

    def found(self, size=3, *flags, options=""):
        """Create a cluster, store data in it, and return its members. `options`: as for `store_data`."""
        Path("backups").mkdir()
        place = f"--backup-dir {Path('backups').absolute()}" if self.recipe.is_place_in_folder else ""
        self.do(f"init {' '.join(list(NUMBERS)[:size])} {place}")
        members = [self.launch(f"n{number + 1}", *flags) for number in range(size)]
        self.cluster.start(*members)
        store_data(self.do, options)
        return members

    def rounds(self):
        """The numbers of a procedure's runs. The second run has newer data."""
        yield 1
        if IS_SOAK:
            self.write("-newer")
            yield 2

    def write(self, suffix):
        self.suffix = suffix
        write_data(self.do, suffix)

    def check_data(self):
        check_data(self.do, self.suffix)

    def launch(self, name, *flags):
        """Start a node from its folder, on the machine that the folder names."""
        file = Path(self.directory, name, "ostraka.yaml")
        [url] = SettingsFile(file).items("advertise-client-urls")
        node = Node(self.cluster, NUMBERS[endpoint(url)[0]], ())
        node.name = name
        node.endpoint = url
        node.data = file.with_name("data")
        settings = self.recipe.data_node if SettingsFile(file).items("join") else self.recipe.member
        own_flags, node.variables, _ = settings.at(file.parent)
        node.flags = [*own_flags, *flags]
        node.start()
        return node

    def start(self, name, *flags):
        node = self.launch(name, *flags)
        until(node.is_ready)
        return node

    def add_data_node(self, host):
        [name] = re.findall(r"Copy cluster/(\w+)", self.do(f"init --add-data-node {host}"))
        return self.start(name)

    def expire_join_certificates(self):
        with self.days_ago(JOIN_DAYS + 1):
            self.do("init --renew")

    def days_ago(self, days):
        """A context in which the operator's clock is behind."""
        return patch.object(self.cluster.platform.world.process.machine, "clock_error", -days * DAY)

    def add_member(self, host):
        [name] = re.findall(r"Copy cluster/(\w+)", self.do(f"init --add-member {host}"))
        return self.start(name)

    def await_backup(self):
        """Wait for a scheduled backup with the present data, and return the path of its manifest."""
        now = time.time()
        while not (found := [each for each in Catalog("backups").backups if each.began.timestamp() > now]):
            assert time.time() < now + 120
            time.sleep(2)
        return found[-1].path

    def fetch(self, node, path):
        tls = ssl.create_default_context(cafile="cluster/admin/ca.crt")
        tls.load_cert_chain("cluster/admin/client.crt", "cluster/admin/client.key")
        return fetch(node.endpoint, path, 5, tls).strip()

    def client(self, **options):
        return Client(config=f"{self.directory}/admin/client.yaml", **options)

    def do(self, command, code=0):
        """Run a command as the administrator, and return its output."""
        is_offline = command.startswith((*OFFLINE, "backup retire"))
        login = [] if is_offline else [f"--config={self.directory}/admin/client.yaml"]
        return self.cluster.run(*shlex.split(command), *login, code=code)

    def follow(self, command, page="members", renamed=("", "")):
        """Run a command that the page has. `renamed`: a name in it, and its replacement."""
        assert re.search(rf"(?m)ostraka {re.escape(command)}(`|$| +#)", OPERATING_PAGES[page].read_text())
        return self.do(command.replace(*renamed))

    def findings(self):
        """Those of `doctor`, without `backup_disk`: the test has only one disk."""
        output = self.do("doctor -o json", code=None)
        report, _ = json.JSONDecoder().raw_decode(output, output.index("{"))
        return [each for each in report["findings"] if each["kind"] != "backup_disk"]

    def advice(self, kind, text=""):
        """Wait for a finding with this text, and return the commands that it advises."""
        for _ in range(40):
            found = self.findings()
            for each in found:
                if each["kind"] == kind and text in f"{each['what']}; {each['advice']}":
                    return re.findall("`ostraka (.+?)`", each["advice"])
            time.sleep(4)
        raise AssertionError(f"no finding {kind} with {text!r}: {found}")

    def forget(self, node):
        """Delete the URL of a former member from the administrator's endpoints."""
        file = SettingsFile(Path(self.directory, "admin/client.yaml"))
        file.path.write_bytes(file.edited({"endpoints": {node.endpoint: ""}}))

    def check(self):
        """The end of a procedure: `doctor` finds nothing, and the data is there."""
        for _ in range(30):
            if not (found := self.findings()):
                break
            time.sleep(4)
        assert not found
        self.check_data()
