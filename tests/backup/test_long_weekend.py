"""A cluster with the settings of `ostraka init` ages for days. Its clocks jump from one backup to the next."""

import time
from datetime import UTC, datetime
from random import Random

import pytest

from ostraka.backup.complete.series_time import DAY, HOUR
from ostraka.client import Client
from tests.seeds import long_search
from tests.virtual.cluster import until, virtual_cluster
from tests.virtual.system.world import OWN_ADDRESS


@pytest.mark.slow
@pytest.mark.parametrize(("days", "step"), [(4, HOUR), pytest.param(9, 1200, marks=long_search)])
def test_a_mistake_of_the_last_four_days_costs_at_most_an_hour(tmp_path, days, step):
    rng, place, steps = Random(days), tmp_path / "backups", days * DAY // step
    # One shop loses its orders on each of the last four days.
    mistakes = {steps - rng.randrange(day * DAY, (day + 1) * DAY) // step: f"/shop{day}/" for day in range(4)}
    midnight = time.time() // DAY * DAY
    with virtual_cluster(tmp_path) as cluster:
        node, config = cluster.add(), tmp_path / "init/admin/client.yaml"
        move_clocks(cluster, midnight - time.time())  # OpenSSL checks certificates by the real clock.
        cluster.run("init", node.endpoint, f"--dir={tmp_path}/init", f"--backup-dir={place}")
        node.flags = [f"--config-file={tmp_path}/init/n1/ostraka.yaml"]
        cluster.start()
        options = f"--config={config}", f"--endpoints=https://{node.endpoint}"
        with Client(f"https://{node.endpoint}", config=config) as client:
            until(lambda: client.put("ready", ""))
            orders, deleted_at = {shop: {} for shop in mistakes.values()}, {}
            for number in range(steps + 1):
                for shop in sorted(orders.keys() - deleted_at.keys()):
                    client.put(key := f"{shop}{number}", "order")
                    orders[shop][key.encode()] = time.time()
                if shop := mistakes.get(number):
                    deleted_at[shop] = datetime.now(UTC)
                    client.delete(prefix=shop)
                client.put("step", str(number))
                pass_time_and_save(cluster, place, step)

            cluster.run("compaction", "--all", *options)  # A running node's history ignores jumps of the clock.
            for shop, moment in deleted_at.items():
                to = f"--to={moment:%Y-%m-%d %H:%M:%SZ}"
                cluster.run("undo", shop, to, f"--backup={place}", "--only-deleted", "--yes", *options)
                lost = orders[shop].keys() - {each.key for each in client.get_prefix(shop).kvs}
                assert all(moment.timestamp() - orders[shop][key] <= HOUR + 60 for key in lost), (shop, len(lost))
        assert "backup_retention" not in cluster.run("doctor", "-o", "json", *options, code=None)


def move_clocks(cluster, seconds):
    for address in cluster.nodes[0].address, OWN_ADDRESS:
        cluster.platform.world.machine(address).clock_error += seconds


def pass_time_and_save(cluster, place, seconds):
    before = set(place.glob("*.manifest.json"))
    move_clocks(cluster, seconds)
    until(lambda: set(place.glob("*.manifest.json")) - before)
    time.sleep(0.5)
