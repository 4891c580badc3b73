"""`ostraka events` and `ostraka doctor` on a cluster with one member dead, and one cut off."""

import pytest

from ostraka.cli.__main__ import main
from ostraka.harness.proxies import Proxied
from tests.process.conftest import COMMAND, FAST
from tests.process.recorder import until

pytestmark = pytest.mark.slow


def test_a_partition_is_named_and_its_events_arrive_after_it(tmp_path, capsys):
    with Proxied(tmp_path, 3, "raft", FAST, COMMAND) as cluster:
        cluster.start()
        first, second, third = cluster.nodes

        def expect(command, *texts):
            def is_shown():
                cluster.sleep(0.5)
                main([command, "--endpoints", first.endpoint])
                shown = "".join(capsys.readouterr())
                return all(text in shown for text in texts)

            until(is_shown, f"{command} shows {texts}", cluster)

        def events(*nodes):
            code = main(["events", "--endpoints", ",".join(node.endpoint for node in nodes)])
            shown = capsys.readouterr()
            assert code == ("newest events are missing" in shown.err), shown
            return "".join(shown)

        expect("events", "n2 has started", "n3 has started", "leads the cluster in term")
        second.kill()
        cluster.partition([third])
        expect("doctor", "network partition: n1 | n3;", "n2: down")
        expect("events", "n2 has started", "no reports from n2, n3")
        until(lambda: "no reports from n1, n2" in events(third), "n3 notices the partition", cluster)
        for one, other, silent in [(first, third, "n2, n3"), (third, first, "n1, n2")] * 3:
            assert f"no reports from {silent}" in events(second, one, other), "one member answers all calls"
        cluster.mend()
        expect("events", "n1 has a link to n3 again", "n3 has a link to n1 again")
