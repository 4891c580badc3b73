"""A keyspace with one replica of each group on three processes."""

from ostraka.api import etcd
from ostraka.backup.etcd_file.contents import newest_pairs, open_backup
from ostraka.cli.__main__ import main
from ostraka.client import Client
from tests.timeouts import DURING_FAULTS


def saved_pairs(path):
    return {pair.key: pair.value for pair in newest_pairs(open_backup(path))}


def run(node, *words):
    return main([*words, "--endpoints", node.endpoint, f"--timeout={DURING_FAULTS}"])


def connect(node):
    return Client(node.endpoint, keyspace="orders", timeout=DURING_FAULTS)


def has_one_group_on_each_node(member):
    with Client(member.endpoint, timeout=DURING_FAULTS) as client:
        return all(each.replicas == 1 for each in client.call("/ostraka.v1.Nodes/List", etcd.NodeListRequest()).nodes)
