"""The members' volumes are replaced."""

import pytest

from tests.process.secured import run
from tests.soak.repairs.kit import BUCKET, PLACES, SHARDED, found


def test_the_application_notices_a_lost_write_in_each_place(nodes, application):
    found(nodes, size=1)
    application.start()
    keys = dict(application.acknowledged())
    commands = "del {}", f"del {{}} --keyspace {SHARDED}", f"bucket del {BUCKET} {{}}"
    for place, command in zip(PLACES, commands, strict=True):
        assert run(command.format(keys[place])) == 0
        with pytest.raises(AssertionError, match=r"^1 of \d+ acknowledged writes are lost"):
            application.check()
        application.check(may_lose={(place, keys[place])})
