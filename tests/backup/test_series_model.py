"""Random histories of several clusters in one location, against a model that knows the true past of each backup."""

from __future__ import annotations

from contextlib import suppress
from random import Random

import pytest

from ostraka.admin import Catalog
from ostraka.backup.complete.locations import Directory
from ostraka.errors import Refused
from tests.backup.saver import Cluster
from tests.seeds import IS_SOAK

pytestmark = pytest.mark.medium


class Killed(BaseException):
    """The end of a saver's process."""


class World:
    """Clusters with equal ids and names, and with clocks that jump."""

    def __init__(self, saver, monkeypatch, seed):
        self.saver, self.monkeypatch, self.rng = saver, monkeypatch, Random(seed)
        self.hours = self.rng.sample(range(500), 500)
        self.past = {Cluster(saver): set()}  # The ancestors of each cluster and backup.
        self.clusters = list(self.past)
        self.owners = {}  # The clusters that may delete a backup: its saver, and later copies of that one's volumes.

    def present(self):
        return {each.name for each in self.saver.place.glob("*.manifest.json")}

    def step(self):
        cluster = self.rng.choice(self.clusters)
        self.rng.choices([self.save, self.crash, Cluster.restart, self.found], [10, 2, 2, 2])[0](cluster)

    def found(self, source):
        kind = self.rng.choice(["empty", "restore", "files", "volumes"])
        if kind == "empty" or not source.series.newest:
            new, past = Cluster(self.saver), set()
        elif kind == "restore":
            name = self.rng.choice(sorted(self.present()))
            new, past = Cluster.restored(self.saver, name), {name, *self.past[name]}
        else:
            new, past = source.copy(kind == "volumes"), set(self.past[source])
        self.past[new] = past
        for owners in self.owners.values():
            if kind == "volumes" and past and source in owners:
                owners.add(new)
        self.clusters = [*self.rng.sample(self.clusters, min(self.rng.randrange(3), len(self.clusters))), new]

    def crash(self, cluster):
        """Let a save die at one of its changes of the location."""
        remaining = iter(range(self.rng.randrange(8)))

        def mortal(method):
            def call(*arguments):
                if next(remaining, None) is None:
                    raise Killed
                method(*arguments)

            return call

        with self.monkeypatch.context() as patch:
            for name in ("create", "store", "delete"):
                patch.setattr(Directory, name, mortal(getattr(Directory, name)))
            self.save(cluster)
        cluster.restart()

    def save(self, cluster):
        before = self.present()
        with suppress(Killed):
            cluster.save(self.hours.pop(), member=self.rng.choice("aab"))
            self.check_retention(cluster)
        after = self.present()
        for name in after - before:
            self.past[name], self.owners[name] = set(self.past[cluster]), {cluster}
            self.past[cluster].add(name)
        for name in before - after:
            assert cluster in self.owners[name], f"{name} is another cluster's"
            newer = [each for each in after & self.past[cluster] if name in self.past[each]]
            assert len(newer) >= self.saver.keep, f"{name} was not replaced"
        assert set(cluster.foreign_backups().manifests) == after - self.past[cluster]
        self.check_choice(after)

    def check_retention(self, cluster):
        """Of the backups that nobody else descends from, a series has no more than it should keep."""
        shared = {
            name
            for other, past in self.past.items()
            if isinstance(other, Cluster) and other is not cluster
            for name in past
        }
        own = {each._file for each in Catalog(self.saver.place).backups if each.series == cluster.series.id}
        assert len(own - shared) <= self.saver.keep

    def check_choice(self, present):
        tips = present.difference(*[self.past[each] for each in present])
        if len(tips) == 1:
            assert {Catalog(self.saver.place).choose()._file} == tips
        else:
            with pytest.raises(Refused):
                Catalog(self.saver.place).choose()
        for name in tips:
            [backup] = Catalog(self.saver.place / name).backups
            assert all((self.saver.place / part.file).exists() for part in backup._manifest.parts)


@pytest.mark.parametrize("seed", range(200 if IS_SOAK else 6))
def test_no_cluster_deletes_or_replaces_the_backups_of_another(saver, monkeypatch, seed):
    world = World(saver, monkeypatch, seed)
    for _ in range(40):
        world.step()
