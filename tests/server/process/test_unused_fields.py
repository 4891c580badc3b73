"""A setting that nothing reads has no effect, and a counter that nothing reports is never seen."""

import re
from dataclasses import fields
from inspect import get_annotations
from pathlib import Path

from ostraka.node.basics.metrics import NodeMetrics
from ostraka.server.basics.config import ServerConfig
from ostraka.server.process import metrics


def attributes_in(paths):
    return {name for path in paths for name in re.findall(r"\.(\w+)", path.read_text())}


def test_the_server_reads_each_setting():
    server = Path(metrics.__file__).parents[1]
    unread = get_annotations(ServerConfig).keys() - attributes_in(server.rglob("*.py"))
    assert not unread, "pass these fields of ServerConfig on, usually in server/assembly/node.py"


def test_each_counter_is_reported():
    unreported = {field.name for field in fields(NodeMetrics)} - attributes_in([Path(metrics.__file__)])
    assert not unreported, "report these fields of NodeMetrics in server/process/metrics.py"
