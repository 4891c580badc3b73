"""Each point of random histories is restored, and compared with what clients could read when it was saved."""

from collections import Counter
from contextlib import suppress
from random import Random

import pytest

from ostraka.admin import Catalog
from ostraka.backup.complete.links import position_of
from ostraka.backup.complete.locations import Directory
from ostraka.database import commands as c
from ostraka.errors import Corruption, Refused
from ostraka.sharding.cleanup import Cleanup
from ostraka.sharding.commands import BeginMove, Split
from ostraka.sharding.groups import range_copy
from ostraka.sharding.reads import fresh_snapshot
from tests.backup.chain_saver import ChainSaver, file_of
from tests.backup.random_databases import EVERYTHING, restored
from tests.database.deletions.large_deletions import filled, use_small_steps
from tests.database.dict_table import DictTable
from tests.seeds import IS_SOAK
from tests.sharding.local_keyspace import LEDGER, LEFT, RIGHT, LocalKeyspace

pytestmark = pytest.mark.slow


KEYS = [bytes([letter]) for letter in b"abcdefnopqrs"]
OBJECT = b"\0wc"


class Killed(BaseException):
    """The end of a saver's process."""


def state_of(database):
    keys = database.read(**EVERYTHING)
    leases = [name for name, _ in database.table.scan(b"l", b"m")]
    return keys.revision, list(keys.kvs), leases, list(database.table.scan(OBJECT, b"\0wd"))


class World:
    def __init__(self, directory, monkeypatch, seed, seen):
        self.rng, self.monkeypatch, self.seen = Random(seed), monkeypatch, seen
        self.saver = ChainSaver(directory, monkeypatch)
        self.saver.keep = self.rng.choice((2, 4, 7))
        self.saver.meanwhile = self.after_moment
        self.points = {}  # The state of both keyspaces, by the time of a save.
        self.may_break = set()  # The times of the backups that existed when a link was harmed.
        self.saver.database = filled(DictTable())
        self.saver.database.do(self.ballast())
        self.create_keyspace()

    def ballast(self):
        """A key that makes a full link more costly than several others."""
        return c.Put(b"z", self.rng.randbytes(self.rng.choice((500, 3000))))

    def command(self, leases=(0,)):
        one, other = sorted(self.rng.sample(KEYS, 2))
        put = c.Put(one, self.rng.randbytes(self.rng.randrange(30)), lease=self.rng.choice(leases))
        both = c.Txn((), (put, c.Put(other)))
        return self.rng.choice((put, both, both, both, c.DeleteRange(one), c.DeleteRange(one, other)))

    def step(self):
        weights = {
            self.write: 10,
            self.write_sharded: 8,
            self.change_object: 1,
            self.change_ranges: 3,
            self.compact: 1.5,
            self.create_keyspace: 0.3,
            self.save: 6,
            self.crash: 2,
            self.harm_link: 0.5,
        }
        self.rng.choices(list(weights), list(weights.values()))[0]()

    def write(self):
        lease = self.rng.choice((1, 2))
        commands = self.command((0, 0, 1, 2)), c.LeaseGrant(lease, 60), c.LeaseRevoke(lease), c.Sweep()
        self.saver.database.do(*self.rng.choices(commands, (8, 2, 1, 1)))

    def write_sharded(self):
        """Leave a transaction at any of its steps."""
        keyspace = self.saver.keyspace
        keyspace.start(self.coordinator.execute(self.command()))
        keyspace.clock.run()
        for _ in range(self.rng.randrange(4)):
            keyspace.turn(1)

    def change_object(self):
        table, key = self.saver.database.table, OBJECT + self.rng.choice(KEYS[:2])
        table.put(key, self.rng.randbytes(5))
        if self.rng.random() < 0.4:
            table.delete(key)

    def change_ranges(self):
        with suppress(Refused):
            self.run(self.coordinator.change_ranges(Split(self.rng.choice(KEYS))))
        owned = self.rng.choice(self.run(fresh_snapshot(LEDGER)).ranges)
        move = BeginMove(owned.start, owned.epoch, LEFT + RIGHT - owned.owners[-1][1])
        with suppress(Refused):
            self.run(self.coordinator.change_ranges(move))
            self.seen["move"] += 1
        self.run(self.coordinator.tidy())

    def compact(self):
        back = self.rng.randrange(4)
        self.saver.database.do(c.Compact(self.saver.database.read(**EVERYTHING).revision - back))
        self.run(self.coordinator.compact(max(self.run(fresh_snapshot(LEDGER)).timestamp - back, 1)))
        cleanup = Cleanup(LEDGER, lambda feature: True)
        for _ in range(self.rng.choice((0, 7))):
            self.run(cleanup.run())

    def create_keyspace(self):
        keyspace = self.saver.keyspace = LocalKeyspace()
        self.saver.keyspace_id += 1
        self.run, self.coordinator = keyspace.run, keyspace.coordinator
        self.run(self.coordinator.execute(self.ballast()))

    def after_moment(self):
        saver = self.saver
        read = c.Txn((), (c.Range(**EVERYTHING, revision=saver.revision),))
        keys = self.run(self.coordinator.execute(read)).responses[0].kvs
        self.points[saver.time] = state_of(saver.database), (saver.revision, list(keys), [], [])
        self.rng.choice((self.write_sharded, self.change_ranges, list, list))()

    def save(self):
        self.saver.has_replicas = self.rng.random() < 0.6
        self.seen["prepared transaction"] += any(self.saver.keyspace.locks().values())
        self.seen["hidden keys"] += any(self.saver.database.table.scan(b"y", b"z"))
        backup = self.saver.save(self.rng.choice("aaab"))
        self.seen["long chain"] += all(position_of(part.file) > 1 for part in backup._manifest.parts)
        catalog = Catalog(self.saver.place)
        assert catalog.choose().path == backup.path
        assert len(catalog.backups) <= self.saver.keep
        broken = [each for each in catalog.backups if not self.is_restored(each)]
        assert bool(catalog.broken) <= bool(self.saver.record.damage) <= bool(broken)

    def is_restored(self, backup):
        try:
            assert self.restore(backup) == self.points[backup.began]
        except Corruption as error:
            reason = str(error)
        else:
            return True
        assert backup.began in self.may_break, reason
        self.seen["broken chain"] += 1
        for earlier in reversed([each for each in Catalog(self.saver.place).backups if each.began < backup.began]):
            with suppress(Corruption):
                self.restore(earlier)
                assert reason.endswith(earlier.path)
                return False
        assert reason.endswith("no backup before it is complete")
        return False

    def restore(self, backup):
        return tuple([state_of(restored(file_of(backup, number))) for number in (0, 1)])

    def crash(self):
        """Let a save die at one of its changes of the location."""
        remaining = iter(range(self.rng.randrange(9)))

        def mortal(method):
            def call(*arguments):
                if next(remaining, None) is None:
                    self.seen["kill"] += 1
                    raise Killed
                method(*arguments)

            return call

        with self.monkeypatch.context() as patch, suppress(Killed):
            for name in ("create", "upload", "delete"):
                patch.setattr(Directory, name, mortal(getattr(Directory, name)))
            self.save()
        self.saver.restart()
        for each in Catalog(self.saver.place).backups[-self.saver.keep :]:
            self.is_restored(each)

    def harm_link(self):
        if links := sorted(self.saver.place.glob("*.zst")):
            self.may_break.update(self.points)
            path = self.rng.choice(links)
            content = path.read_bytes()
            path.write_bytes(self.rng.choice((content[:-1], content + b"\0", self.rng.choice(links).read_bytes())))
            if self.rng.random() < 0.5:
                path.unlink()


@pytest.mark.parametrize("first_seed", range(0, 400 if IS_SOAK else 4, 4))
def test_each_point_of_a_random_history_is_restored(tmp_path, monkeypatch, first_seed):
    use_small_steps(monkeypatch)
    monkeypatch.setattr(range_copy, "ROWS_PER_PAGE", 3)
    seen = Counter()
    for seed in range(first_seed, first_seed + 4):
        world = World(tmp_path / str(seed), monkeypatch, seed, seen)
        for _ in range(100):
            world.step()
    if not first_seed:
        assert set(+seen) == {"move", "prepared transaction", "hidden keys", "long chain", "broken chain", "kill"}
